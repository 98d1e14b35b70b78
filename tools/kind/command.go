package main

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"
)

func docker(args ...string) *exec.Cmd { return exec.Command("docker", args...) }

// kubectl returns a command that runs the control plane's kubectl, so that the user needs none.
func kubectl(args ...string) *exec.Cmd {
	return docker(append([]string{"exec", "-i", controlPlane, "kubectl"}, args...)...)
}

// run runs the command, and shows its output.
func run(cmd *exec.Cmd) error {
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w", strings.Join(cmd.Args, " "), err)
	}
	return nil
}

// output runs the command, and returns its trimmed standard output. An error includes the standard error.
func output(cmd *exec.Cmd) (string, error) {
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", strings.Join(cmd.Args, " "), err, strings.TrimSpace(stderr.String()))
	}
	return strings.TrimSpace(string(out)), nil
}

// retry calls try every second until it succeeds. It gives up when a call that began after the timeout fails,
// because a slow call, such as towtank check, can report a state that has already passed.
func retry(timeout time.Duration, try func() error) error {
	deadline := time.Now().Add(timeout)
	for {
		isLast := time.Now().After(deadline)
		if err := try(); err == nil || isLast {
			return err
		}
		time.Sleep(time.Second)
	}
}
