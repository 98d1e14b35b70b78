package view_test

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"towtank/internal/view"
	"towtank/internal/view/session"
	"towtank/scenarios/gallery"
)

const small = "nodes n1\npod default/a node=n1\npod default/b node=n1\nsettle\n"

// The page of towtank view contains its scenario, and can call the simulator. Requests from other sites are rejected.
func TestServer(t *testing.T) {
	h, err := view.Handler(&gallery.Example{Name: "</script>.scenario", Source: small})
	if err != nil {
		t.Fatal(err)
	}
	s := httptest.NewServer(h)
	defer s.Close()
	ask := func(method, path, origin, host, body string) (int, string) {
		t.Helper()
		r, err := http.NewRequest(method, s.URL+path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		r.Host = host
		if origin != "" {
			r.Header.Set("Origin", origin)
		}
		a, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer a.Body.Close()
		data, err := io.ReadAll(a.Body)
		if err != nil {
			t.Fatal(err)
		}
		return a.StatusCode, string(data)
	}
	if code, text := ask("GET", "/", "", "", ""); code != 200 || !strings.Contains(text, `"nodes n1`) ||
		strings.Contains(text, "</script>.scenario") {
		t.Errorf("the page: %d %.400s", code, text)
	}
	try := `{"do":"try","file":"x","source":` + quote(small) + `,"seed":1,"from":"default/a","to":"default/b"}`
	code, text := ask("POST", "/tank", s.URL, "", try)
	var r session.Response
	if err := json.Unmarshal([]byte(text), &r); err != nil || code != 200 || r.Packet == nil ||
		r.Packet.Backend != "default/b" {
		t.Errorf("a packet: %d %.400s", code, text)
	}
	if code, _ := ask("POST", "/tank", "http://elsewhere.example", "", try); code != http.StatusForbidden {
		t.Errorf("another page was answered with %d", code)
	}
	if code, _ := ask("POST", "/tank", "", "elsewhere.example:80", try); code != http.StatusForbidden {
		t.Errorf("another name of this machine was answered with %d", code)
	}
}

func quote(s string) string {
	data, _ := json.Marshal(s) // cannot fail for a string
	return string(data)
}
