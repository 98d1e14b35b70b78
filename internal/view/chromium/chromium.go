// Package chromium drives a headless Chromium for tests, using the DevTools protocol over a pipe. Begin with Start.
package chromium

import (
	"bufio"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"time"
)

// Browser is a running Chromium process with one page.
type Browser struct {
	cmd     *exec.Cmd
	dir     string
	in      io.WriteCloser
	session string

	mu          sync.Mutex
	lastID      int
	repliesByID map[int]chan reply
	readErr     error
	// errors has the page's console errors and exceptions, and requests has the URLs that the page requested.
	errors   []string
	requests []string
}

// reply is the response to a DevTools call.
type reply struct {
	Result json.RawMessage
	Error  *struct{ Message string }
}

// Path returns the path of the Chromium or Chrome executable, or "" if neither is in the PATH.
func Path() string {
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome"} {
		if p, err := exec.LookPath(name); err == nil {
			return p
		}
	}
	return ""
}

// Start starts a headless browser with an empty page. args are extra command-line arguments.
func Start(args ...string) (*Browser, error) {
	dir, err := os.MkdirTemp("", "towtank-chromium-")
	if err != nil {
		return nil, err
	}
	toBrowser, in, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	out, fromBrowser, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	b := &Browser{dir: dir, in: in, repliesByID: map[int]chan reply{}}
	b.cmd = exec.Command(Path(), append([]string{
		"--headless=new", "--remote-debugging-pipe", "--user-data-dir=" + dir, "--no-sandbox", "--disable-gpu",
		"--disable-quic", "--no-first-run",
		"--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-default-apps",
		"--disable-extensions",
		"--disable-dev-shm-usage", "--hide-scrollbars", "about:blank",
	}, args...)...)
	b.cmd.ExtraFiles = []*os.File{toBrowser, fromBrowser}
	if err := b.cmd.Start(); err != nil {
		return nil, err
	}
	_ = errors.Join(toBrowser.Close(), fromBrowser.Close()) // the browser has its own copies
	go b.read(out)
	var targets struct {
		TargetInfos []struct{ TargetID, Type string }
	}
	for range 100 {
		if err := b.call("", "Target.getTargets", nil, &targets); err != nil {
			return nil, errors.Join(err, b.Close())
		}
		for _, t := range targets.TargetInfos {
			if t.Type != "page" {
				continue
			}
			var at struct{ SessionID string }
			if err := b.call("", "Target.attachToTarget", map[string]any{"targetId": t.TargetID, "flatten": true},
				&at); err != nil {
				return nil, errors.Join(err, b.Close())
			}
			b.session = at.SessionID
			for _, domain := range []string{"Page", "Runtime", "Network", "Log"} {
				if err := b.Call(domain+".enable", nil, nil); err != nil {
					return nil, errors.Join(err, b.Close())
				}
			}
			return b, nil
		}
		time.Sleep(50 * time.Millisecond)
	}
	return nil, errors.Join(errors.New("chromium opened no page"), b.Close())
}

// Close stops the browser and removes its profile directory.
func (b *Browser) Close() error {
	_ = b.call("", "Browser.close", nil, nil) // the browser may have exited already
	_ = b.in.Close()
	_ = b.cmd.Wait()
	// Retry, because Chromium's helper processes outlive the main process and keep writing to the directory.
	for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(50 * time.Millisecond) {
		if err := os.RemoveAll(b.dir); err == nil || time.Now().After(deadline) {
			return err
		}
	}
}

// read reads the browser's NUL-terminated DevTools messages until the pipe closes. It passes each reply to the waiting
// caller, and each event to recordEvent.
func (b *Browser) read(r io.Reader) {
	in := bufio.NewReaderSize(r, 1<<20)
	for {
		data, err := in.ReadBytes(0)
		if err != nil {
			b.mu.Lock()
			b.readErr = fmt.Errorf("chromium is gone: %w", err)
			for _, c := range b.repliesByID {
				close(c)
			}
			clear(b.repliesByID)
			b.mu.Unlock()
			return
		}
		var m struct {
			ID     int
			Method string
			Params json.RawMessage
			reply
		}
		if json.Unmarshal(data[:len(data)-1], &m) != nil {
			continue
		}
		b.mu.Lock()
		if c := b.repliesByID[m.ID]; c != nil {
			delete(b.repliesByID, m.ID)
			c <- m.reply
		} else {
			b.recordEvent(m.Method, m.Params)
		}
		b.mu.Unlock()
	}
}

// recordEvent stores the DevTools events that report an error or a request. The caller must hold b.mu.
func (b *Browser) recordEvent(method string, params json.RawMessage) {
	var p struct {
		Type             string
		Args             []struct{ Value, Description any }
		ExceptionDetails struct {
			Text      string
			Exception struct{ Description string }
		}
		Entry   struct{ Level, Text, URL string }
		Request struct{ URL string }
	}
	if json.Unmarshal(params, &p) != nil {
		return
	}
	switch {
	case method == "Runtime.exceptionThrown":
		b.errors = append(b.errors, p.ExceptionDetails.Text+" "+p.ExceptionDetails.Exception.Description)
	case method == "Runtime.consoleAPICalled" && p.Type == "error":
		b.errors = append(b.errors, fmt.Sprint(p.Args))
	case method == "Log.entryAdded" && p.Entry.Level == "error":
		b.errors = append(b.errors, p.Entry.Text+" "+p.Entry.URL)
	case method == "Network.requestWillBeSent":
		b.requests = append(b.requests, p.Request.URL)
	}
}

// Errors returns the errors that the page has caused so far: console errors, uncaught exceptions, and errors in the
// browser's log.
func (b *Browser) Errors() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return append([]string(nil), b.errors...)
}

// Requests returns the URLs that the page has requested so far.
func (b *Browser) Requests() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return append([]string(nil), b.requests...)
}

const callTimeout = 2 * time.Minute

func (b *Browser) call(session, method string, params, result any) error {
	b.mu.Lock()
	if b.readErr != nil {
		b.mu.Unlock()
		return b.readErr
	}
	b.lastID++
	c := make(chan reply, 1)
	b.repliesByID[b.lastID] = c
	m := map[string]any{"id": b.lastID, "method": method}
	b.mu.Unlock()
	if params != nil {
		m["params"] = params
	}
	if session != "" {
		m["sessionId"] = session
	}
	data, err := json.Marshal(m)
	if err != nil {
		return err
	}
	if _, err := b.in.Write(append(data, 0)); err != nil {
		return err
	}
	select {
	case r, ok := <-c:
		switch {
		case !ok:
			return fmt.Errorf("%s: chromium is gone", method)
		case r.Error != nil:
			return fmt.Errorf("%s: %s", method, r.Error.Message)
		case result != nil:
			return json.Unmarshal(r.Result, result)
		}
		return nil
	case <-time.After(callTimeout):
		return fmt.Errorf("%s: no answer within %s", method, callTimeout)
	}
}

// Call invokes a DevTools protocol method on the page, and decodes the reply into result unless result is nil.
func (b *Browser) Call(method string, params, result any) error {
	return b.call(b.session, method, params, result)
}

// Open navigates the page to url. It does not wait for the page to finish loading.
func (b *Browser) Open(url string) error {
	return b.Call("Page.navigate", map[string]any{"url": url}, nil)
}

// Size sets the viewport size in CSS pixels, and the preferred colour scheme. A width below 600 emulates a mobile
// device.
func (b *Browser) Size(width, height int, dark bool) error {
	scheme := "light"
	if dark {
		scheme = "dark"
	}
	return errors.Join(
		b.Call("Emulation.setDeviceMetricsOverride",
			map[string]any{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}, nil),
		b.Call("Emulation.setEmulatedMedia",
			map[string]any{"features": []map[string]string{{"name": "prefers-color-scheme", "value": scheme}}}, nil))
}

// Eval evaluates a JavaScript expression in the page, awaits it if it is a promise, and decodes its value into result
// unless result is nil.
func (b *Browser) Eval(expression string, result any) error {
	var r struct {
		Result           struct{ Value json.RawMessage }
		ExceptionDetails *struct {
			Text      string
			Exception struct{ Description string }
		}
	}
	if err := b.Call("Runtime.evaluate", map[string]any{"expression": expression, "awaitPromise": true,
		"returnByValue": true, "userGesture": true}, &r); err != nil {
		return err
	}
	if r.ExceptionDetails != nil {
		return fmt.Errorf("%s: %s %s", expression, r.ExceptionDetails.Text, r.ExceptionDetails.Exception.Description)
	}
	if result == nil || len(r.Result.Value) == 0 {
		return nil
	}
	return json.Unmarshal(r.Result.Value, result)
}

// Wait polls a JavaScript expression until it is truthy. It returns an error if the given time limit passes first.
func (b *Browser) Wait(expression string, within time.Duration) error {
	for deadline := time.Now().Add(within); ; time.Sleep(20 * time.Millisecond) {
		var ok bool
		err := b.Eval("!!("+expression+")", &ok)
		if err == nil && ok {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("not within %s: %s (%w)", within, expression,
				errors.Join(err, errors.New(strings.Join(b.Errors(), "; "))))
		}
	}
}

// Screenshot returns a PNG image of the viewport. If fullPage is set, it also captures content beyond the viewport.
func (b *Browser) Screenshot(fullPage bool) ([]byte, error) {
	var r struct{ Data string }
	if err := b.Call("Page.captureScreenshot", map[string]any{"format": "png", "captureBeyondViewport": fullPage},
		&r); err != nil {
		return nil, err
	}
	return base64.StdEncoding.DecodeString(r.Data)
}
