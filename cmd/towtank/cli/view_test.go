package cli_test

import (
	"bufio"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"towtank/cmd/towtank/cli"
)

// view prints and opens an address, and the page there shows the file's scenario or manifests.
func TestView(t *testing.T) {
	// Ctrl-C needs a separate process, so the test binary starts itself again.
	if os.Getenv("TOWTANK_TEST_VIEW") != "" {
		os.Exit(cli.Main([]string{"view", "-"}, os.Stdin, os.Stdout, os.Stderr))
	}
	bin := t.TempDir()
	opened := filepath.Join(bin, "opened")
	// A fake browser that atomically writes the address to a file.
	script := "#!/bin/sh\necho \"$1\" > " + opened + ".part && mv " + opened + ".part " + opened + "\n"
	if err := os.WriteFile(filepath.Join(bin, "xdg-open"), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin+string(os.PathListSeparator)+os.Getenv("PATH"))
	t.Setenv("TOWTANK_TEST_VIEW", "1")
	if err := os.WriteFile(filepath.Join(bin, "beside.yaml"), []byte(pod), 0o644); err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]string{
		"nodes n1\napply beside.yaml\n": `\n-- beside.yaml --\n`,
		"# seed=7\nnodes n1\n":          `"seed":7`,
		"nodes one two\n":               `nodes one two\n`,
		pod:                             `apply pasted.yaml\n`,
	} {
		view := exec.Command(os.Args[0], "-test.run=^TestView$")
		view.Dir = bin
		view.Stdin = strings.NewReader(text)
		out, err := view.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := view.Start(); err != nil {
			t.Fatal(err)
		}
		line, err := bufio.NewReader(out).ReadString('\n')
		if err != nil {
			t.Fatal(err)
		}
		address, _, _ := strings.Cut(line, " ")
		answer, err := http.Get(address)
		if err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		page, err := io.ReadAll(answer.Body)
		if err != nil {
			t.Fatal(err)
		}
		if err := answer.Body.Close(); err != nil {
			t.Error(err)
		}
		if !strings.HasPrefix(address, "http://127.0.0.1:") || !strings.Contains(string(page), want) {
			t.Errorf("%s: want %s in the page, found\n%.1500s", address, want, page)
		}
		expectKeyNeeded(t, address)
		var got []byte
		for deadline := time.Now().Add(time.Minute); got == nil && time.Now().Before(deadline); {
			got, _ = os.ReadFile(opened) // another process writes it
			time.Sleep(time.Millisecond)
		}
		if strings.TrimSpace(string(got)) != address {
			t.Errorf("the browser was given %q, want %s", got, address)
		}
		if err := os.Remove(opened); err != nil {
			t.Error(err)
		}
		if err := view.Process.Signal(os.Interrupt); err != nil {
			t.Fatal(err)
		}
		if err := view.Wait(); err != nil {
			t.Errorf("after Ctrl-C: %v", err)
		}
	}
}

// expectKeyNeeded checks that only a client with the printed key reads the file or runs anything.
func expectKeyNeeded(t *testing.T, address string) {
	base, key, _ := strings.Cut(address, "?")
	for request, want := range map[string]int{
		"GET ": http.StatusForbidden, "GET ?key=": http.StatusForbidden, "GET ?key=wrong": http.StatusForbidden,
		"GET index.html": http.StatusForbidden, "GET js/../": http.StatusForbidden,
		"POST tank": http.StatusForbidden, "POST tank?key=wrong": http.StatusForbidden,
		"POST tank?" + key: http.StatusOK, "GET js/main.js": http.StatusOK, "GET examples.json": http.StatusOK,
	} {
		method, path, _ := strings.Cut(request, " ")
		r, err := http.NewRequest(method, base+path, strings.NewReader("{}"))
		if err != nil {
			t.Fatal(err)
		}
		answer, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		if err := answer.Body.Close(); err != nil || answer.StatusCode != want {
			t.Errorf("%s: status %d, want %d; error %v", request, answer.StatusCode, want, err)
		}
	}
}
