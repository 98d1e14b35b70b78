package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// These steps of TestKind check what an operator reads during and after a failure.

// klogProblem matches a warning or an error in the log format of Kubernetes.
var klogProblem = regexp.MustCompile(`(?m)^[WEF]\d{4} .*`)

// towtank returns a command that finds the cluster by KUBECONFIG, as in the instructions of make kind.
func towtank(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "bin/towtank", args...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+kubeconfig)
	return cmd
}

// prints runs towtank, and returns an error unless it exits with the given status, its output matches all patterns, and
// client-go has logged nothing.
func prints(ctx context.Context, args []string, status int, patterns ...string) error {
	cmd := towtank(ctx, args...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		return err
	}
	isMissing := func(pattern string) bool { return !regexp.MustCompile(pattern).Match(out) }
	if cmd.ProcessState.ExitCode() != status || slices.ContainsFunc(patterns, isMissing) || klogProblem.Match(out) {
		return fmt.Errorf("towtank %s: %s, want exit status %d and %q in\n%s", args, cmd.ProcessState, status,
			patterns, out)
	}
	return nil
}

// A fresh installation logs no warning and no error.
func testLogs(t *testing.T) {
	for _, component := range []string{"agent", "controller"} {
		logs := must(t, kubectl("-n", "kube-system", "logs", "--tail=-1", "--all-containers",
			"--selector=app.kubernetes.io/component="+component))
		if problems := klogProblem.FindAllString(logs, -1); logs == "" || problems != nil {
			t.Errorf("the logs of the %s have %d bytes, with:\n%s", component, len(logs), strings.Join(problems, "\n"))
		}
	}
}

// otherWorker returns the worker that does not hold the Egress IP.
func otherWorker(e *example) string {
	workers := nodeNames[1:]
	return workers[slices.IndexFunc(workers, func(name string) bool { return name != e.Holder })]
}

// traceThroughHolder returns an error unless trace has read the real holder, and leads the client's connection through
// that node. The output must also match the given patterns.
func traceThroughHolder(ctx context.Context, e *example, patterns ...string) error {
	patterns = append(patterns, e.Holder+`: no difference`,
		fmt.Sprintf(`verdict: ok source=%s .*\bvia=%s\b`, regexp.QuoteMeta(e.EgressIP), e.Holder))
	return prints(ctx, []string{"trace", "--brief", "client", e.Server.String() + ":80"}, 0, patterns...)
}

// observeConnection runs towtank observe -f until it has printed a connection of the client, and then interrupts it.
// It returns the standard error.
func observeConnection(t *testing.T, e *example) string {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cmd := towtank(ctx, "observe", "-f", "--last=0", "client")
	var stderr strings.Builder
	cmd.Stderr = &stderr
	stdout, err := cmd.StdoutPipe()
	succeed(t, err)
	succeed(t, cmd.Start())
	printed := make(chan string, 1)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for lines := bufio.NewScanner(stdout); lines.Scan(); {
			if strings.HasSuffix(lines.Text(), " as "+e.EgressIP) && len(printed) == 0 {
				printed <- lines.Text()
			}
		}
	}()
	began := time.Now()
	err = retry(time.Minute, func() error {
		if len(printed) > 0 {
			return nil
		}
		return errors.Join(errors.New("observe has printed no connection with the Egress IP"), e.probe())
	})
	took := time.Since(began)
	err = errors.Join(err, cmd.Process.Signal(os.Interrupt))
	<-ended
	if err = errors.Join(err, cmd.Wait()); err != nil || klogProblem.MatchString(stderr.String()) {
		t.Fatalf("observe: %v\n%s", err, &stderr)
	}
	t.Logf("after %s, observe printed %s", took, <-printed)
	return stderr.String()
}

// The former holder is still stopped.
func testToolsWithStoppedNode(t *testing.T) {
	e := workingExample(t)
	stopped := otherWorker(e)
	succeed(t, traceThroughHolder(t.Context(), e))
	if said := observeConnection(t, e); !strings.Contains(said, "node "+stopped+" is not read") {
		t.Errorf("observe does not report %s:\n%s", stopped, said)
	}
	must(t, kubectl("wait", "--timeout=2m", "--for=condition=Ready=Unknown", "node/"+stopped))
	// The endpoints on that node change now, and trace reports an agent that has not applied the change yet.
	succeed(t, retry(10*time.Second, func() error { return traceThroughHolder(t.Context(), e, stopped+" is down") }))
	check := []string{"check", "--timeout=3m", "--outside", e.Server.String() + ":80"}
	succeed(t, prints(t.Context(), check, 1, "✗ Agents: Node "+stopped+" is not ready",
		"✓ Egress: example leaves "+e.Holder+" as "))
}

// The former holder has returned, and make kind has replaced the agents.
func testToolsAfterReturn(t *testing.T) {
	e := workingExample(t)
	succeed(t, traceThroughHolder(t.Context(), e))
	observeConnection(t, e)
	check := []string{"check", "--timeout=3m", "--outside", e.Server.String() + ":80"}
	succeed(t, prints(t.Context(), check, 0, "✓ Agents: ready on 3 nodes",
		"✓ Egress: example leaves "+e.Holder+" as "))
}
