//go:build unix

package docs_test

import (
	"bufio"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
)

var shellBlock = regexp.MustCompile("(?ms)^```sh\n(.*?)^```")

// runElsewhere are the README's commands that TestReadmeCommands leaves out. CI runs make check, which has the first
// three; the last takes long.
var runElsewhere = []string{"make check", "make test", "make fuzz", `sudo env "PATH=$PATH" make e2e`}

// serves is the command that runs until it is stopped.
const serves = "bin/towtank view"

// TestReadmeCommands runs the commands of the README as they stand there, in their order.
func TestReadmeCommands(t *testing.T) {
	if os.Getenv("TOWTANK_README") == "" {
		t.Skip("part of make readme: the commands write to bin/ and site/")
	}
	readme, err := os.ReadFile("../README.md")
	if err != nil {
		t.Fatal(err)
	}
	var commands []string
	for _, block := range shellBlock.FindAllStringSubmatch(string(readme), -1) {
		commands = append(commands, strings.Split(strings.TrimSpace(block[1]), "\n")...)
	}
	if !slices.Contains(commands, "make run") {
		t.Fatalf("the README's commands are %q", commands)
	}
	for _, line := range commands {
		if slices.Contains(runElsewhere, line) {
			continue
		}
		t.Run(line, func(t *testing.T) {
			c := exec.Command("sh", "-c", "exec "+line)
			c.Dir = ".."
			if line == serves {
				visit(t, c)
			} else if out, err := c.CombinedOutput(); err != nil {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
}

// visit starts a server, gets the address that it prints, and stops it as Ctrl-C does.
func visit(t *testing.T, c *exec.Cmd) {
	c.Path, c.Env = "/bin/sh", []string{"PATH=" + t.TempDir()} // where it finds no browser to open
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
}
