//go:build linux

// Command baddays measures how much traffic a cluster loses during a failure, such as a node reboot. Each kind of
// failure is called a day; ../bad-days.sh causes them.
//
//	baddays serve NAME                     replies to TCP and UDP requests on port 7000
//	baddays ask DIRECTORY STREAM=TO …      sends requests forever, and writes each stream's loss to DIRECTORY/STREAM
//	baddays table DIRECTORY LIST.md        writes the results page; fails if Towtank is much worse than kube-proxy
//
// TO is ADDRESS:PORT, followed by /SOURCE if the server must see that source address.
package main

import (
	"errors"
	"io"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"strings"
	"time"

	"towtank/internal/peer"
)

// port is the TCP and UDP port on which "baddays serve" listens.
const port = 7000

func main() {
	log.SetFlags(0)
	log.SetPrefix("baddays: ")
	if err := run(os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func run(args []string) error {
	switch {
	case len(args) == 2 && args[0] == "serve":
		p := startLocalPeer()
		if err := errors.Join(p.Serve(peer.Port{Proto: "tcp", Port: port, Name: args[1]}),
			p.Serve(peer.Port{Proto: "udp", Port: port, Name: args[1]})); err != nil {
			return err
		}
		select {}
	case len(args) > 2 && args[0] == "ask":
		return runStreams(args[1], args[2:])
	case len(args) == 3 && args[0] == "table":
		days, err := readResults(args[1])
		if err != nil {
			return err
		}
		old, err := os.ReadFile(args[2])
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		text, worse := renderPage(days, string(old))
		if err := os.WriteFile(args[2], []byte(text), 0o644); err != nil {
			return err
		}
		return checkFailures(os.Stdout, worse)
	}
	return errors.New("usage: baddays serve NAME | ask DIRECTORY STREAM=TO … | table DIRECTORY LIST.md")
}

// startLocalPeer runs the test traffic program (package peer) inside this process, and returns a client that controls
// it.
func startLocalPeer() *peer.Client {
	in, toPeer := io.Pipe()
	fromPeer, out := io.Pipe()
	go func() { _ = out.CloseWithError(peer.Run(in, out)) }()
	return peer.NewClient(toPeer, fromPeer)
}

// runStreams sends test traffic to several destinations, and returns only on an error. Each element of streams has the
// form NAME=ADDRESS:PORT[/SOURCE]. Every second, runStreams writes each destination's loss statistics to the file
// directory/NAME. That file first appears when both a UDP and a TCP request have had a reply.
func runStreams(directory string, streams []string) error {
	client := startLocalPeer()
	running := map[string]*stream{}
	for _, s := range streams {
		name, to, _ := strings.Cut(s, "=")
		d, err := parseDestination(to)
		if err != nil {
			return err
		}
		running[name] = startStream(client, d)
	}
	for range time.Tick(time.Second) { // until the Pod is deleted
		for name, s := range running {
			text := s.result()
			if text == "" {
				continue
			}
			file := filepath.Join(directory, name)
			if err := os.WriteFile(file+".new", []byte(text), 0o644); err != nil {
				return err
			}
			if err := os.Rename(file+".new", file); err != nil {
				return err
			}
		}
	}
	return nil
}
