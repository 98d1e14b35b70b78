package cli_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"
)

// releasesVariable names a directory with the programs of the releases. make compat sets it.
const releasesVariable = "TOWTANK_RELEASES"

// notCompared matches the arguments with which try writes files, or talks to a server that a test watches.
var notCompared = regexp.MustCompile(`^(--pull|--report|--context|--kubeconfig|cluster:|http://)`)

// compareWithReleases repeats a call of try with each release. If it passes in only one of the two programs, it appends
// a line that names the input to the file RELEASE.txt beside that release.
func compareWithReleases(t testing.TB, stdin string, args []string, code int) {
	dir := os.Getenv(releasesVariable)
	if dir == "" || len(args) == 0 || args[0] != "try" || slices.ContainsFunc(args, notCompared.MatchString) {
		return
	}
	programs, _ := filepath.Glob(filepath.Join(dir, "*[0-9a-f]")) // the pattern is valid
	for _, program := range programs {
		var difference string
		switch released := exitCodeOf(program, stdin, args); {
		case released == 1 && code == 0:
			difference = "failed, and now passes"
		case released == 0 && code != 0:
			difference = "passed, and now fails"
		default:
			continue
		}
		f, err := os.OpenFile(program+".txt", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		_, err = fmt.Fprintf(f, "%s (input %s) %s\n", t.Name(), inputDigest(t, stdin, args), difference)
		if err := errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
	}
}

func exitCodeOf(program, stdin string, args []string) int {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second) // 0.1.1 never ends on some inputs
	defer cancel()
	command := exec.CommandContext(ctx, program, args...)
	command.Stdin = strings.NewReader(stdin)
	// An earlier release must not fetch the URLs in an input either.
	const nowhere = "http://127.0.0.1:65536"
	command.Env = append(os.Environ(), "HTTP_PROXY="+nowhere, "HTTPS_PROXY="+nowhere, "NO_PROXY=", "no_proxy=",
		"GIT_ALLOW_PROTOCOL=none")
	_ = command.Run() // only the status counts
	return command.ProcessState.ExitCode()
}

// inputDigest distinguishes the inputs of one test. It covers the content of the files that the arguments name, but not
// their temporary paths, so it is the same in every run.
func inputDigest(t testing.TB, stdin string, args []string) string {
	digest := sha256.New()
	fmt.Fprintf(digest, "%q\n", stdin)
	for _, arg := range args {
		if !filepath.IsAbs(arg) {
			fmt.Fprintf(digest, "%q\n", arg)
		}
		if _, err := os.Stat(arg); err != nil {
			continue
		}
		err := filepath.WalkDir(arg, func(path string, entry fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case entry.IsDir() && entry.Name() == ".git":
				return fs.SkipDir
			case !entry.Type().IsRegular():
				return nil
			}
			data, err := os.ReadFile(path)
			fmt.Fprintf(digest, "%q %q\n", strings.TrimPrefix(path, arg), data)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return fmt.Sprintf("%.4x", digest.Sum(nil))
}

func TestInputDigestFollowsTheContent(t *testing.T) {
	digestOf := func(flag, text string) string {
		return inputDigest(t, "", []string{"try", flag, dir(t, map[string]string{"a.yaml": text})})
	}
	g := NewWithT(t)
	g.Expect(digestOf("--strict", "a")).To(Equal(digestOf("--strict", "a")))
	g.Expect(digestOf("--strict", "a")).NotTo(Equal(digestOf("--strict", "b")))
	g.Expect(digestOf("--strict", "a")).NotTo(Equal(digestOf("--rollout", "a")))
}
