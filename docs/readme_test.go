//go:build unix

package docs_test

import (
	"bufio"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
)

var (
	shellBlock = regexp.MustCompile("(?ms)^```sh\n(.*?)^```")
	// tutorialBlock is a file that the reader is told to save, or a command and its output.
	tutorialBlock = regexp.MustCompile(
		"(?ms)\\sas\\s+`([^`]+)`:\n\n```(?:yaml|go)?\n(.*?)^```|^```console\n\\$ (.*?)\n(.*?)^```")
)

// runElsewhere are the README's commands that make test-fresh runs.
var runElsewhere = []string{"make run", "make test"}

// serverCommand is the documented command that runs until it is stopped.
const serverCommand = "towtank view"

// TestReadmeAndTutorial runs the commands of both pages as they are written, and compares the output that they show.
func TestReadmeAndTutorial(t *testing.T) {
	if os.Getenv("TOWTANK_README") == "" {
		t.Skip("part of make readme: the commands take minutes and write to site/")
	}
	bin := t.TempDir()
	t.Setenv("BINDIR", bin) // for make install
	t.Setenv("PATH", bin+string(os.PathListSeparator)+os.Getenv("PATH"))
	readme := readPage(t, "../README.md")
	var commands []string
	for _, block := range shellBlock.FindAllStringSubmatch(readme, -1) {
		for line := range strings.Lines(block[1]) {
			command, _, _ := strings.Cut(line, " #")
			commands = append(commands, strings.TrimSpace(command))
		}
	}
	if !slices.Contains(commands, "make install") || !slices.Contains(commands, "make run") {
		t.Fatalf("the README's commands are %q", commands)
	}
	for _, line := range commands {
		if slices.Contains(runElsewhere, line) {
			continue
		}
		t.Run(line, func(t *testing.T) {
			c := exec.Command("sh", "-c", "exec "+line)
			c.Dir = ".."
			if line == serverCommand {
				c.Env = []string{"PATH=" + bin} // so that it finds no browser to open
				visit(t, c)
			} else if out, err := c.CombinedOutput(); err != nil {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
	t.Run("examples of the README", func(t *testing.T) { follow(t, t.TempDir(), readme) })
	t.Run("tutorial", func(t *testing.T) {
		dir := dirInCheckout(t)
		page := readPage(t, "simulator/tutorial.md")
		follow(t, dir, page)
		followOnRealNodes(t, dir, page)
	})
}

// followOnRealNodes runs the sh blocks of a page in dir, as a subtest. They start real nodes.
func followOnRealNodes(t *testing.T, dir, page string) {
	t.Run("real nodes", func(t *testing.T) {
		if os.Getenv("TOWTANK_E2E") == "" {
			t.Skip("needs root and an idle machine: set TOWTANK_E2E=1")
		}
		script := "sudo() { env \"$@\"; }\n" // the test is root already
		for _, block := range shellBlock.FindAllStringSubmatch(page, -1) {
			script += block[1]
		}
		c := exec.Command("sh", "-ec", script)
		c.Dir = dir
		out, err := c.CombinedOutput()
		if err != nil || !regexp.MustCompile(`(?s)because netns has no kernel datapath.*\D0 Skipped`).Match(out) {
			t.Errorf("%s: want all specs to pass on netns, found the error %v and\n%s", script, err, out)
		}
	})
}

// dirInCheckout returns an empty directory at the top of the checkout. Git and the pattern ./... both ignore it.
func dirInCheckout(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("..", "_tutorial")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}

func readPage(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// follow acts like a reader of page: it saves the page's files in the empty directory dir, and runs its console blocks.
func follow(t *testing.T, dir, page string) {
	ran := 0
	for _, m := range tutorialBlock.FindAllStringSubmatch(page, -1) {
		name := m[1]
		content := m[2]
		command := m[3]
		shown := m[4]
		if name != "" {
			file := filepath.Join(dir, name)
			if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(file, []byte(content), 0o644); err != nil {
				t.Fatal(err)
			}
			continue
		}
		ran++
		if strings.HasPrefix(command, serverCommand) {
			viewScenario(t, dir, command)
			continue
		}
		c := exec.Command("sh", "-c", command)
		c.Dir = dir
		out, err := c.CombinedOutput()
		status := 0
		if strings.Contains(shown, "✗") || strings.Contains(shown, "FAIL") {
			status = 1
		}
		if c.ProcessState.ExitCode() != status || !outputPattern(shown).Match(out) {
			t.Errorf("%s: error %v and the output\n%s\nwant exit status %d and\n%s", command, err, out, status, shown)
		}
	}
	if want := strings.Count(page, "```console"); ran == 0 || ran != want {
		t.Errorf("ran %d of %d console blocks", ran, want)
	}
}

// outputPattern matches the whole output of a command. "…" stands for any lines if it is alone on its line, and
// otherwise for any text within the line.
func outputPattern(shown string) *regexp.Regexp {
	var pattern strings.Builder
	for line := range strings.Lines(shown) {
		if line == "…\n" {
			pattern.WriteString(`(?:.*\n)*`)
		} else {
			pattern.WriteString(strings.ReplaceAll(regexp.QuoteMeta(line), "…", ".*"))
		}
	}
	return regexp.MustCompile(`\A` + pattern.String() + `\z`)
}

func TestOutputPattern(t *testing.T) {
	pattern := outputPattern("…\nok (…)\nend\n")
	for out, want := range map[string]bool{
		"a\nb\nok (1)\nend\n": true,
		"ok ()\nend\n":        true,
		"not ok (1)\nend\n":   false,
		"ok (1\n)\nend\n":     false,
		"ok (1)\nend\nmore\n": false,
	} {
		if pattern.MatchString(out) != want {
			t.Errorf("%q: want a match: %v", out, want)
		}
	}
}

// pageScenario matches the scenario with which towtank view opens its page.
var pageScenario = regexp.MustCompile(`towtankFile = (.*?)</script>`)

// viewScenario runs a towtank view command in dir, and checks that the page's scenario passes without the files there.
func viewScenario(t *testing.T, dir, command string) {
	view := exec.Command("sh", "-c", "exec "+command+" --no-browser")
	view.Dir = dir
	var scenario struct{ Source string }
	if m := pageScenario.FindSubmatch(visit(t, view)); m == nil || json.Unmarshal(m[1], &scenario) != nil {
		t.Fatalf("%s: the page has no scenario", command)
	}
	run := exec.Command("towtank", "run", "-")
	run.Dir = t.TempDir()
	run.Stdin = strings.NewReader(scenario.Source)
	if out, err := run.CombinedOutput(); err != nil {
		t.Errorf("%s: the page's scenario: %v\n%s", command, err, out)
	}
}

// visit starts a server, returns the page at the address that it prints, and stops it as Ctrl-C does.
func visit(t *testing.T, c *exec.Cmd) []byte {
	out, err := c.StdoutPipe()
	if err == nil {
		err = c.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = c.Process.Signal(syscall.SIGINT)
		if err := c.Wait(); err != nil {
			t.Error(err)
		}
	}()
	address, _ := bufio.NewReader(out).ReadString(' ')
	page, err := http.Get(strings.TrimSpace(address))
	if err != nil {
		t.Fatal(err)
	}
	defer page.Body.Close()
	if page.StatusCode != http.StatusOK {
		t.Errorf("%s: %s", address, page.Status)
	}
	body, err := io.ReadAll(page.Body)
	if err != nil {
		t.Fatal(err)
	}
	return body
}
