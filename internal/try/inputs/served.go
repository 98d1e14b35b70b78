package inputs

import (
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"towtank/internal/ground/reader"
)

// ServedPath is where towtank serve has the objects of its cluster.
const ServedPath = "/manifests.json"

// IsServed reports whether an argument is the address of towtank serve.
func IsServed(arg string) bool { return strings.HasPrefix(arg, "http://") }

func (s *Set) served(address string) error {
	u, err := url.Parse(address)
	if err != nil || (u.Hostname() != "localhost" && !net.ParseIP(u.Hostname()).IsLoopback()) {
		return fmt.Errorf("%s: of URLs only that of towtank serve is read, which is on this machine", address)
	}
	client := &http.Client{Timeout: time.Minute,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	answer, err := client.Get("http://" + u.Host + ServedPath + "?" + u.RawQuery)
	if err != nil {
		return fmt.Errorf("does towtank serve run? %w", err)
	}
	defer answer.Body.Close() //nolint:errcheck // it was read
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: is that all of TOWTANK_URL, with its key? It answers %s", address, answer.Status)
	}
	data, err := reader.All(answer.Body)
	if err != nil {
		return fmt.Errorf("%s: %w", address, err)
	}
	s.AllPolicies = true
	return s.add("cluster.json", data)
}
