package cli_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"time"
)

// releasesVariable names a directory with the programs of the releases. make compat sets it.
const releasesVariable = "TOWTANK_RELEASES"

// notCompared matches the arguments with which try writes files, or talks to a server that a test watches.
var notCompared = regexp.MustCompile(`^(--pull|--report|--context|--kubeconfig|cluster:|http://)`)

// compareWithReleases repeats a call of try with each release. If it passes in only one of the two programs, it appends
// a line to the file RELEASE.txt beside that release.
func compareWithReleases(stdin string, args []string, code int) {
	dir := os.Getenv(releasesVariable)
	if dir == "" || len(args) == 0 || args[0] != "try" || slices.ContainsFunc(args, notCompared.MatchString) {
		return
	}
	programs, _ := filepath.Glob(filepath.Join(dir, "*[0-9a-f]")) // the pattern is valid
	for _, program := range programs {
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second) // 0.1.1 never ends on some inputs
		command := exec.CommandContext(ctx, program, args...)
		command.Stdin = strings.NewReader(stdin)
		// An earlier release must not fetch the URLs in an input either.
		const nowhere = "http://127.0.0.1:65536"
		command.Env = append(os.Environ(), "HTTP_PROXY="+nowhere, "HTTPS_PROXY="+nowhere, "NO_PROXY=", "no_proxy=",
			"GIT_ALLOW_PROTOCOL=none")
		_ = command.Run() // only the status counts
		cancel()
		how := "passed, and now fail"
		switch was := command.ProcessState.ExitCode(); {
		case was == 1 && code == 0:
			how = "failed, and now pass"
		case was != 0 || code == 0:
			continue
		}
		f, err := os.OpenFile(program+".txt", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
		if err == nil {
			_, err = fmt.Fprintf(f, "inputs of %s %s\n", runningTest(), how)
		}
		if err = errors.Join(err, f.Close()); err != nil {
			panic(err)
		}
	}
}

// runningTest returns the outermost function of this package on the stack. For a subtest, that has the name of the test
// or of its helper.
func runningTest() string {
	names := regexp.MustCompile(`/cli_test\.(\w+)[.(]`).FindAllSubmatch(debug.Stack(), -1)
	return string(names[len(names)-1][1])
}
