package view_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha512"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"towtank/internal/view"
	"towtank/internal/view/chromium"
	"towtank/scenarios/gallery"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// pageTimeout is how long a test waits for the page. It allows for a busy machine.
const pageTimeout = 90 * time.Second

// page is a browser with helper methods that fail the test on an error.
type page struct {
	*chromium.Browser
	t testing.TB
}

func open(t testing.TB) page {
	t.Helper()
	if chromium.Path() == "" || os.Getenv("TOWTANK_CHROMIUM") == "" {
		if os.Getenv("TOWTANK_CHROMIUM") != "" {
			t.Fatal("Chromium is not installed: apt-get install chromium")
		}
		t.Skip("without TOWTANK_CHROMIUM=1 no browser is started")
	}
	b, err := chromium.Start()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if errs := b.Errors(); len(errs) > 0 {
			t.Errorf("errors in the console:\n%s", strings.Join(errs, "\n"))
		}
		if err := b.Close(); err != nil {
			t.Error(err)
		}
	})
	p := page{b, t}
	p.ok(b.Size(1440, 900, false))
	return p
}

func (p page) ok(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p page) wait(expression string) {
	p.t.Helper()
	p.ok(p.Wait(expression, pageTimeout))
}

func (p page) do(expression string) {
	p.t.Helper()
	p.ok(p.Eval("void ("+expression+")", nil))
}

func (p page) text(expression string) string {
	p.t.Helper()
	var s string
	p.ok(p.Eval("String("+expression+")", &s))
	return s
}

// click clicks the element with the given data-id on the whiteboard.
func (p page) click(id string) {
	p.t.Helper()
	p.do(fmt.Sprintf("document.querySelector('#board [data-id=%q]').click()", id))
}

// press clicks a button by its text.
func (p page) press(text string) {
	p.t.Helper()
	p.do(fmt.Sprintf("[...document.querySelectorAll('button')].find((b) => b.textContent.trim() === %q).click()", text))
}

// site builds the static site, serves it with a plain file server, and returns its URL. It passes the given
// command-line flags, such as -quick, to the program in internal/view/site that builds the site.
func site(t testing.TB, flags ...string) string {
	t.Helper()
	dir := t.TempDir()
	out, err := exec.Command("go", append([]string{"run", "./site", "-o", dir}, flags...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	s := httptest.NewServer(http.FileServer(http.Dir(dir)))
	t.Cleanup(s.Close)
	return s.URL
}

func run(t testing.TB, source string, obs runner.Observer, o runner.Options) runner.End {
	t.Helper()
	f, err := lang.Parse("x.scenario", []byte(source))
	if err != nil {
		t.Fatal(err)
	}
	end, err := runner.Run(f, o, obs)
	if err != nil {
		t.Fatal(err)
	}
	return end
}

// openScenario opens the page on a scenario, backed by the simulator in this process.
func openScenario(t testing.TB, name, source string) page {
	t.Helper()
	p := open(t)
	h, err := view.Handler(&gallery.Example{Name: name, Source: source})
	p.ok(err)
	s := httptest.NewServer(view.RequireKey("sesame", h)) // as towtank view does
	t.Cleanup(s.Close)
	t.Cleanup(func() { p.ok(p.Open("about:blank")) }) // cancels the runs that the server would wait for
	p.ok(p.Open(s.URL + "/?key=sesame"))
	p.wait("globalThis.towtankPage?.run")
	return p
}

// axe runs axe-core, which finds accessibility problems for users of screen readers or keyboards, or with low vision.
type axe struct {
	t      testing.TB
	script string
}

// The release of axe-core (MPL-2.0) that the test downloads with npm. It is not part of Towtank.
const (
	axeVersion   = "4.11.1"
	axeIntegrity = "BASOg+YwO2C+346x3LZOeoovTIoTrRqEsqMa6fmfAV0P+U9mFr9NsyOEpiYvFjbc64NMrSswhV50WdXzdb/Z5A=="
)

func newAxe(t testing.TB) *axe {
	t.Helper()
	dir := t.TempDir()
	pack := exec.Command("npm", "pack", "--silent", "axe-core@"+axeVersion)
	pack.Dir = dir
	out, err := pack.Output()
	if err != nil {
		t.Fatalf("npm pack axe-core: %v (it needs Node.js 26)", err)
	}
	data, err := os.ReadFile(filepath.Join(dir, strings.TrimSpace(string(out))))
	if err != nil {
		t.Fatal(err)
	}
	if sum := sha512.Sum512(data); base64.StdEncoding.EncodeToString(sum[:]) != axeIntegrity {
		t.Fatal("axe-core is not the release that was looked at")
	}
	z, err := gzip.NewReader(bytes.NewReader(data))
	if err != nil {
		t.Fatal(err)
	}
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			t.Fatal("axe-core has no axe.min.js")
		}
		if err != nil {
			t.Fatal(err)
		}
		if h.Name == "package/axe.min.js" {
			script, err := io.ReadAll(r)
			if err != nil {
				t.Fatal(err)
			}
			return &axe{t, string(script)}
		}
	}
}

func (a *axe) check(p page, what string) {
	a.t.Helper()
	p.do("globalThis.axe || (0, eval)(" + quote(a.script) + ")")
	var found []struct {
		ID, Help string
		Nodes    []struct{ HTML, FailureSummary string }
	}
	p.ok(p.Eval("axe.run().then((r) => r.violations)", &found))
	for _, v := range found {
		// cannot fail: it was decoded from JSON
		text, _ := json.MarshalIndent(v.Nodes[:min(3, len(v.Nodes))], "", "  ")
		a.t.Errorf("%s: %s: %s, %d times\n%s", what, v.ID, v.Help, len(v.Nodes), text)
	}
}
