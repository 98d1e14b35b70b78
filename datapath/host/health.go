package host

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"towtank/datapath"
)

// Health is the health check listener of a Service with externalTrafficPolicy Local (Service.spec.healthCheckNodePort).
// It responds with 200 if LocalEndpoints is positive and Unhealthy is not set, and otherwise with 503.
type Health struct {
	Port           uint16
	Service        string // namespace/name
	LocalEndpoints int
	// Unhealthy is set if the node cannot serve traffic correctly, regardless of its endpoints.
	Unhealthy bool
	// Addrs lists the addresses to listen on, sorted and joined by commas; "" means all addresses.
	Addrs string
}

// NewHealth validates the health check listener h, and returns it with its addresses sorted and deduplicated.
func NewHealth(h Health) (Health, error) {
	bad := func(format string, args ...any) (Health, error) {
		return Health{}, fmt.Errorf("health %d: %w", h.Port, fmt.Errorf(format, args...))
	}
	if h.Port == 0 {
		return bad("port: want 1 to 65535")
	}
	if err := checkWord("service", h.Service, 512); err != nil {
		return bad("%w", err)
	}
	if h.LocalEndpoints < 0 {
		return bad("local endpoints %d: want 0 or more", h.LocalEndpoints)
	}
	if h.Addrs != "" {
		var addrs []netip.Addr
		for s := range strings.SplitSeq(h.Addrs, ",") {
			a, err := netip.ParseAddr(s)
			if err != nil {
				return bad("address %q: want an IP address", s)
			}
			addrs = append(addrs, a)
		}
		slices.SortFunc(addrs, netip.Addr.Compare)
		var s []string
		for _, a := range slices.Compact(addrs) {
			s = append(s, a.String())
		}
		h.Addrs = strings.Join(s, ",")
	}
	return h, nil
}

// ParseHealth parses the format of Health.String.
func ParseHealth(text string) (Health, error) {
	var h Health
	w := newWordReader(text)
	for !w.done() {
		var err error
		var n uint64
		switch s := w.next(); s {
		case "health":
			n, err = w.number(s, 16)
			h.Port = uint16(n)
		case "service":
			h.Service, err = w.value(s)
		case "local":
			n, err = w.number(s, 31)
			h.LocalEndpoints = int(n)
		case "unhealthy":
			h.Unhealthy = true
		case "addrs":
			h.Addrs, err = w.value(s)
		default:
			err = w.unknown(s)
		}
		if err != nil {
			return Health{}, fmt.Errorf("health: %w", err)
		}
	}
	return NewHealth(h)
}

// Kind returns datapath.KindHealth.
func (Health) Kind() datapath.Kind { return datapath.KindHealth }

// Key identifies the listener by its port.
func (h Health) Key() datapath.Key {
	return datapath.Key{Kind: datapath.KindHealth, Name: strconv.Itoa(int(h.Port))}
}

// String returns the canonical text, such as "health 30500 service default/web local 2".
func (h Health) String() string {
	s := fmt.Sprintf("health %d service %s local %d", h.Port, h.Service, h.LocalEndpoints)
	if h.Unhealthy {
		s += " unhealthy"
	}
	if h.Addrs != "" {
		s += " addrs " + h.Addrs
	}
	return s
}

// Answer returns the listener's HTTP response, in the same form as kube-proxy (pkg/proxy/healthcheck).
func (h Health) Answer() (status int, header map[string]string, body string) {
	status = 200 // importing net/http would link TLS into the web page
	if h.LocalEndpoints == 0 || h.Unhealthy {
		status = 503
	}
	ns, name, _ := strings.Cut(h.Service, "/")
	header = map[string]string{
		"Content-Type": "application/json", "X-Content-Type-Options": "nosniff",
		"X-Load-Balancing-Endpoint-Weight": strconv.Itoa(h.LocalEndpoints),
	}
	const format = `{"service":{"namespace":%q,"name":%q},"localEndpoints":%d,"serviceProxyHealthy":%t}`
	return status, header, fmt.Sprintf(format, ns, name, h.LocalEndpoints, !h.Unhealthy)
}
