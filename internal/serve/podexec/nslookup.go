package podexec

import (
	"fmt"
	"net/netip"
	"strings"
)

// nslookup simulates "nslookup NAME", with output like BusyBox's.
func (p *process) nslookup(args []string) Result {
	if len(args) != 1 || strings.HasPrefix(args[0], "-") {
		return failed(NotSimulated, "usage: nslookup NAME; options and a server are not simulated")
	}
	if _, err := netip.ParseAddr(args[0]); err == nil {
		return failed(NotSimulated, "nslookup: the lookup of an address is not simulated")
	}
	if !p.reachesDNS() {
		return failed(1, ";; connection timed out; no servers could be reached")
	}
	name, address, found := p.search(args[0])
	if !found {
		return failed(1, "** server can't find %s: NXDOMAIN", args[0])
	}
	return Result{Stdout: fmt.Sprintf("Name:\t%s\nAddress: %s\n", name, address)}
}
