package inputs

import (
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"towtank/internal/lib/manifest"
)

// ServedPath is the URL path at which towtank serve returns the objects of its cluster.
const ServedPath = "/manifests.json"

// IsServed reports whether arg is an http:// URL, which is treated as the address of towtank serve.
func IsServed(arg string) bool { return strings.HasPrefix(arg, "http://") }

func (s *Set) readFromServe(address string) error {
	u, err := url.Parse(address)
	if err != nil || (u.Hostname() != "localhost" && !net.ParseIP(u.Hostname()).IsLoopback()) {
		return fmt.Errorf("%s: of URLs only that of towtank serve is read, which is on this machine", address)
	}
	client := &http.Client{Timeout: time.Minute,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	response, err := client.Get("http://" + u.Host + ServedPath + "?" + u.RawQuery)
	if err != nil {
		return fmt.Errorf("does towtank serve run? %w", err)
	}
	defer response.Body.Close() //nolint:errcheck // it was read
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: is that all of TOWTANK_URL, with its key? It answers %s", address, response.Status)
	}
	data, err := manifest.All(response.Body)
	if err != nil {
		return fmt.Errorf("%s: %w", address, err)
	}
	s.AllPolicies = true
	return s.add("cluster.json", data)
}
