//go:build linux

package linux

import (
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/lib/httplimit"
)

// healthServer serves the health check node port of one Service, as a host.Health object describes it. It has one HTTP
// server for each listening address.
type healthServer struct {
	host.Health
	servers []*http.Server
}

func (s *healthServer) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	status, header, body := s.Answer()
	for k, v := range header {
		w.Header().Set(k, v)
	}
	w.WriteHeader(status)
	_, _ = io.WriteString(w, body)
}

func (s *healthServer) close() {
	for _, srv := range s.servers {
		_ = srv.Close()
	}
}

// freeBind creates listeners with IP_FREEBIND, so that they can bind to an address that the node does not have. There
// are two reasons. A Node object may list addresses that exist only in a cloud provider's NAT. Also, a new IPv6 address
// is unusable until duplicate address detection has finished.
var freeBind = net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
	var set error
	err := c.Control(func(fd uintptr) { set = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1) })
	return errors.Join(err, set)
}}

// putHealth starts the HTTP listeners for the Service health check o, unless they are already running. If a different
// health check uses the same port, putHealth stops the old listeners first. Call putHealth only on the Host's worker
// goroutine, because a socket belongs to the network namespace of the thread that creates it.
func (h *Host) putHealth(o host.Health) error {
	if old := h.health[o.Port]; old != nil {
		if old.Health == o {
			return nil
		}
		h.deleteHealth(o.Port)
	}
	s := &healthServer{Health: o}
	addrs := []string{""}
	if o.Addrs != "" {
		addrs = strings.Split(o.Addrs, ",")
	}
	for _, a := range addrs {
		l, err := freeBind.Listen(context.Background(), "tcp", net.JoinHostPort(a, strconv.Itoa(int(o.Port))))
		if err != nil {
			s.close()
			return err
		}
		srv := httplimit.Server(s) // with limits, because Pods can reach this port too
		s.servers = append(s.servers, srv)
		go func() {
			if err := srv.Serve(l); err != nil && !errors.Is(err, http.ErrServerClosed) {
				_ = l.Close()
			}
		}()
	}
	h.health[o.Port] = s
	return nil
}

func (h *Host) deleteHealth(port uint16) {
	if s := h.health[port]; s != nil {
		s.close()
		delete(h.health, port)
	}
}

func (h *Host) dumpHealth(map[int]string) ([]datapath.Object, error) {
	var out []datapath.Object
	for _, port := range slices.Sorted(maps.Keys(h.health)) {
		out = append(out, h.health[port].Health)
	}
	return out, nil
}
