//go:build linux

// Command rawsctp replaces /agnhost, the server and client of the Kubernetes tests, so that they run on a kernel
// without SCTP. On such a kernel it emulates "porter" with SERVE_SCTP_PORT_N, and "connect --protocol=sctp", on raw
// IPv4 sockets: the client sends an INIT, and the server replies with an INIT ACK. That is enough to test a policy's
// verdict. In all other cases it executes /agnhost-real.
package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"log"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	network = "ip4:132"
	// Types of chunks (RFC 9260, section 3.2).
	chunkInit, chunkInitAck = 1, 2
	// packetLength is the size in bytes of the SCTP common header plus an INIT chunk without parameters.
	packetLength = 12 + 20
)

var be = binary.BigEndian

func main() {
	log.SetFlags(0)
	args := os.Args[1:]
	port, serves := findPrefixed(os.Environ(), "SERVE_SCTP_PORT_")
	switch {
	case slices.Equal(args, []string{"porter"}) && serves && !kernelHasSCTP():
		port, _, _ = strings.Cut(port, "=")
		log.Fatal(serve(port))
	case slices.Contains(args, "connect") && slices.Contains(args, "--protocol=sctp") && !kernelHasSCTP():
		if err := connect(args); errors.Is(err, os.ErrDeadlineExceeded) {
			log.Fatal("TIMEOUT")
		} else if err != nil {
			log.Fatal("OTHER: ", err)
		}
	default:
		log.Fatal(syscall.Exec("/agnhost-real", os.Args, os.Environ()))
	}
}

// findPrefixed finds the first element of words that starts with the given prefix, and returns the text after the
// prefix. It returns false if no element matches.
func findPrefixed(words []string, prefix string) (string, bool) {
	for _, w := range words {
		if rest, ok := strings.CutPrefix(w, prefix); ok {
			return rest, true
		}
	}
	return "", false
}

func kernelHasSCTP() bool {
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, syscall.IPPROTO_SCTP)
	return err == nil && syscall.Close(fd) == nil
}

// packet is an SCTP packet with a single chunk, which is either an INIT or an INIT ACK.
type packet struct {
	src, dst uint16
	chunk    uint8
	// verification is the receiver's tag, initiate the sender's.
	verification, initiate uint32
}

func (p packet) marshal() []byte {
	b := be.AppendUint32(be.AppendUint16(be.AppendUint16(nil, p.src), p.dst), p.verification)
	b = be.AppendUint32(append(b, 0, 0, 0, 0, p.chunk, 0, 0, 20), p.initiate)
	b = append(b, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1) // window, streams out and in, first sequence number
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// receive reads the next SCTP packet from c, and returns it with its source and destination IPs. A raw socket receives
// the packets for all ports, so the caller must filter them.
func receive(c *net.IPConn) (p packet, from, to net.IP, err error) {
	b := make([]byte, 1500)
	for {
		n, _, _, _, err := c.ReadMsgIP(b, nil) // with the IP header
		if err != nil {
			return p, nil, nil, err
		}
		if header := int(b[0]&15) * 4; n >= header+packetLength {
			s := b[header:]
			return packet{be.Uint16(s), be.Uint16(s[2:]), s[12], be.Uint32(s[4:]), be.Uint32(s[16:])},
				b[12:16], b[16:20], nil
		}
	}
}

func serve(port string) error {
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return err
	}
	c, err := net.ListenIP(network, nil)
	if err != nil {
		return err
	}
	for {
		p, from, to, err := receive(c)
		if err != nil {
			return err
		}
		if p.chunk != chunkInit || p.dst != uint16(n) {
			continue
		}
		back, err := net.DialIP(network, &net.IPAddr{IP: to}, &net.IPAddr{IP: from})
		if err == nil {
			_, err = back.Write(packet{p.dst, p.src, chunkInitAck, p.initiate, 1}.marshal())
			err = errors.Join(err, back.Close())
		}
		if err != nil {
			log.Print(err)
		}
	}
}

// connect sends an SCTP INIT and waits for the matching INIT ACK. args is the command line of agnhost: "connect
// --timeout=D --protocol=sctp ADDRESS:PORT".
func connect(args []string) error {
	text, _ := findPrefixed(args, "--timeout=")
	timeout, err := time.ParseDuration(text)
	if err != nil {
		return fmt.Errorf("--timeout: %w", err)
	}
	to, err := netip.ParseAddrPort(args[len(args)-1])
	if err != nil {
		return err
	}
	c, err := net.DialIP(network, nil, &net.IPAddr{IP: to.Addr().AsSlice()})
	if err != nil {
		return err
	}
	defer c.Close()
	sent := packet{src: 32768 + rand.N[uint16](28000), dst: to.Port(), chunk: chunkInit, initiate: rand.Uint32() | 1}
	if _, err := c.Write(sent.marshal()); err != nil {
		return err
	}
	if err := c.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	for {
		p, _, _, err := receive(c)
		isReply := p.chunk == chunkInitAck && p.src == sent.dst && p.verification == sent.initiate
		if err != nil || isReply {
			return err
		}
	}
}
