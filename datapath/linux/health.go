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
	"towtank/internal/ground/httplimit"
)

// healthServer answers on the port of a health check.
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

// freeBind also listens on addresses that the node does not have (yet): a Node may name those that a cloud translates,
// and a new IPv6 address is not there before the kernel has looked for others that have it.
var freeBind = net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
	var set error
	err := c.Control(func(fd uintptr) { set = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1) })
	return errors.Join(err, set)
}}

// putHealth opens the listeners from the worker's thread: they belong to the namespace of the thread
// that made the socket.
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
		srv := httplimit.Server(s) // Pods reach it, too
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
