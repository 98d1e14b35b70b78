package inputs

import (
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"towtank/lib/manifest"
	"towtank/scenarios/lang"
)

// ServedPath is the URL path at which towtank serve returns the objects of its cluster.
const ServedPath = "/manifests.json"

// OptionHeader is the HTTP header in the response for ServedPath that has the values of towtank serve --option.
const OptionHeader = "Towtank-Option"

// IsServed reports whether arg is an http:// URL, which is treated as the address of towtank serve.
func IsServed(arg string) bool { return strings.HasPrefix(arg, "http://") }

// AddOption parses one value of towtank serve --option, and appends its settings to the given step.
func AddOption(to *lang.Option, text string) error {
	step, err := lang.ParseStep("option " + text)
	parsed, _ := step.(lang.Option)
	to.Settings = append(to.Settings, parsed.Settings...)
	return err
}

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
	s.Served = &lang.Option{}
	for _, text := range response.Header.Values(OptionHeader) {
		if err := AddOption(s.Served, text); err != nil {
			return fmt.Errorf("towtank serve has an option that this version lacks: %w", err)
		}
	}
	s.AllPolicies = true
	return s.add("cluster.json", data)
}
