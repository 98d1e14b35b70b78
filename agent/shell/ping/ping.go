// Package ping finds out with ICMP echo requests whether another node answers.
package ping

import (
	"net"
	"net/netip"
	"time"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
)

const (
	pingInterval = 10 * time.Millisecond // between echo requests
	pingWindow   = 200 * time.Millisecond
	// pingID is the ICMP identifier of all echo requests. It is fixed because conntrack creates an entry for each
	// identifier between two nodes.
	pingID = 10351 // the default gossip port
)

// Answers reports whether the given address answers an ICMP echo request within about 200 ms. Without the right to open
// raw sockets, it returns false.
func Answers(to netip.Addr) bool {
	return ping(netip.Addr{}, to, pingID, func(c *net.IPConn, request []byte) error {
		_, err := c.Write(request)
		return err
	})
}

// AnswersBy is like Answers, but calls send for each echo request. That function must send a request from the local
// address from, with the given ICMP identifier, by another way than the host's routes.
func AnswersBy(from, to netip.Addr, send func(id uint16) error) bool {
	const id = pingID + 1 // A reply to Answers must not count.
	return ping(from, to, id, func(*net.IPConn, []byte) error { return send(id) })
}

// ping calls send with a socket and an echo request until a reply with the identifier id arrives. The address from may
// be zero.
func ping(from, to netip.Addr, id int, send func(c *net.IPConn, request []byte) error) bool {
	var local *net.IPAddr
	if from.IsValid() {
		local = &net.IPAddr{IP: from.AsSlice()}
	}
	network := "ip4:icmp"
	proto := 1
	request := icmp.Type(ipv4.ICMPTypeEcho)
	reply := icmp.Type(ipv4.ICMPTypeEchoReply)
	if to.Is6() {
		network = "ip6:ipv6-icmp"
		proto = 58
		request = ipv6.ICMPTypeEchoRequest
		reply = ipv6.ICMPTypeEchoReply
	}
	message, err := (&icmp.Message{Type: request, Body: &icmp.Echo{ID: id}}).Marshal(nil)
	if err != nil {
		return false
	}
	// The socket is connected, or it would get a copy of the replies to all other pings.
	var c *net.IPConn
	defer func() {
		if c != nil {
			_ = c.Close()
		}
	}()
	b := make([]byte, 1500)
	return pingUntilReply(func() bool {
		var err error
		next := time.Now().Add(pingInterval)
		if c == nil {
			c, err = net.DialIP(network, local, &net.IPAddr{IP: to.AsSlice(), Zone: to.Zone()})
		}
		if err == nil {
			err = send(c, message)
		}
		if err == nil {
			err = c.SetReadDeadline(time.Now().Add(pingInterval))
		}
		for err == nil {
			var n int
			n, _, err = c.ReadFrom(b)
			if got, parseErr := icmp.ParseMessage(proto, b[:n]); parseErr == nil && got.Type == reply {
				if echo, ok := got.Body.(*icmp.Echo); ok && echo.ID == id {
					return true
				}
			}
		}
		// Sleep if the error came at once: there is no route yet, or the link is down, and that may change.
		time.Sleep(time.Until(next))
		return false
	})
}

// pingUntilReply calls the function ping until that returns true, at most pingWindow/pingInterval times. It reports
// whether any call succeeded.
func pingUntilReply(ping func() bool) bool {
	for range int(pingWindow / pingInterval) { // count tries, not time: the process may be paused
		if ping() {
			return true
		}
	}
	return false
}
