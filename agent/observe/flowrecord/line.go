package flowrecord

import (
	"fmt"
	"net"
	"strings"
)

// Line formats r as one readable line, with the time in the local zone:
//
//	12:00:01.250  allowed   shop/web-0 -> shop/db-0:5432/TCP via svc/shop/db:5432, by NetworkPolicy shop/db (ingress)
func (r *Record) Line() string {
	var b strings.Builder
	server := r.Server.String()
	port := r.Port
	if !r.Server.Address.IsValid() {
		server, port = r.Dialled.Addr().String(), r.Dialled.Port()
	}
	if port != 0 {
		server = net.JoinHostPort(server, fmt.Sprint(port))
	}
	fmt.Fprintf(&b, "%s  %-8s  %s -> %s/%s", r.Time.Local().Format("15:04:05.000"), r.Verdict, r.Client, server,
		r.Protocol)
	if r.Server.Name != "" {
		fmt.Fprintf(&b, " (%s)", r.Server.Name)
	}
	if r.Service != "" {
		fmt.Fprintf(&b, " via svc/%s:%d", r.Service, r.ServicePort)
	}
	if r.EgressIP.IsValid() {
		fmt.Fprintf(&b, " as %s", r.EgressIP)
	}
	switch {
	case r.Verdict == Rejected:
		b.WriteString(", no endpoint")
	case r.Policy != "":
		fmt.Fprintf(&b, ", by %s (%s)", r.Policy, r.Direction)
	case r.Direction != "":
		fmt.Fprintf(&b, " (%s)", r.Direction)
	}
	return b.String()
}
