//go:build linux

package remote

import (
	"io"
	"net"
	"net/netip"

	"towtank/internal/peer"
)

// Here runs the test traffic program (package peer) inside this process, and returns a client for it. It also returns
// the source address that this machine uses to reach the given node address.
func (c *Cluster) Here(node netip.Addr) (*peer.Client, netip.Addr, error) {
	to, err := net.Dial("udp", netip.AddrPortFrom(node, 9).String()) // sends nothing
	if err != nil {
		return nil, netip.Addr{}, err
	}
	defer func() { _ = to.Close() }()
	in, toPeer := io.Pipe()
	fromPeer, out := io.Pipe()
	go func() { _ = out.CloseWithError(peer.Run(in, out)) }()
	return peer.NewClient(toPeer, fromPeer), to.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), nil
}
