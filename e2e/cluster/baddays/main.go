//go:build linux

// Command baddays measures what traffic loses while a cluster has a bad day; ../bad-days.sh makes the days.
//
//	baddays serve NAME                     answers questions at port 7000, by TCP and UDP
//	baddays ask DIRECTORY STREAM=TO …      asks for ever; the directory has what was lost, in a file for each stream
//	baddays table DIRECTORY LIST.md        writes the list of all days; fails if more was lost than with kube-proxy
//
// TO is ADDRESS:PORT, with /SOURCE if the other end has to see that address.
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

	"towtank/e2e/peer"
)

// port is served by each server here.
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

// startLocalPeer starts a peer in this process.
func startLocalPeer() *peer.Client {
	in, toPeer := io.Pipe()
	fromPeer, out := io.Pipe()
	go func() { _ = out.CloseWithError(peer.Run(in, out)) }()
	return peer.NewClient(toPeer, fromPeer)
}

// runStreams asks by all streams, and notes each second what came of it. A stream has no file before its first answer.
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
	for range time.Tick(time.Second) { // for as long as the Pod is there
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
