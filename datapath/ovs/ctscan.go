package ovs

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"time"

	"towtank/datapath/ctscan"
	"towtank/datapath/stream"
	"towtank/datapath/unixctl"
)

// zoneTimeout limits the time to read one conntrack zone.
const zoneTimeout = 2 * time.Minute

// ScanConntrack is a ctscan.Scanner for the zones of the switch. ovs-vswitchd prints each zone as a whole in its main
// thread, so use it only for the userspace datapath, whose table has no other interface.
func (s *Switch) ScanConntrack(r ctscan.Request, visit func(ctscan.Batch), done func(error)) {
	go func() {
		err := s.scanConntrack(r, &stream.ScanSender{Post: s.cfg.Post, Visit: visit, Closed: s.lifetime.Done()})
		s.cfg.Post(func() { done(err) })
	}()
}

func (s *Switch) scanConntrack(r ctscan.Request, out *stream.ScanSender) error {
	add := func(line []byte) error {
		if bytes.HasPrefix(line, []byte("tcp,")) {
			return nil
		}
		entries, err := unixctl.ParseConntrack(string(line))
		if err != nil && s.cfg.Strange != nil {
			s.strangeOnce.Do(func() { s.cfg.Strange(err) })
		}
		if len(entries) == 0 || !r.Selects(entries[0]) {
			return nil
		}
		return out.Add(entries[0], nil)
	}
	for _, zone := range r.Zones {
		if err := s.eachConntrackLine(zone, add); err != nil {
			return fmt.Errorf("read conntrack zone %d: %w", zone, err)
		}
	}
	return out.Send()
}

// eachConntrackLine runs dpctl/dump-conntrack, and calls visit for each line of its output. It has a connection of its
// own, because the JSON-RPC client would hold several copies of the whole output.
func (s *Switch) eachConntrackLine(zone uint16, visit func(line []byte) error) error {
	path, err := controlSocket(s.cfg.Control)
	if err != nil {
		return err
	}
	conn, err := net.Dial("unix", path)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.lifetime, zoneTimeout)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	if _, err := fmt.Fprintf(conn, `{"id":0,"method":"dpctl/dump-conntrack","params":["zone=%d"]}`, zone); err != nil {
		return err
	}
	text, err := openResult(conn)
	if err != nil {
		return err
	}
	return eachLineOfString(text, visit)
}

// openResult reads a JSON-RPC reply up to the opening quote of its result, which must be a string.
func openResult(reply io.Reader) (*bufio.Reader, error) {
	d := json.NewDecoder(reply)
	if _, err := d.Token(); err != nil {
		return nil, err
	}
	for {
		member, err := d.Token()
		if err != nil {
			return nil, err
		}
		if member == "result" {
			break
		}
		var value any
		if err := d.Decode(&value); err != nil {
			return nil, err
		}
		if member == "error" && value != nil {
			return nil, fmt.Errorf("%v", value)
		}
	}
	rest := bufio.NewReaderSize(io.MultiReader(d.Buffered(), reply), 64<<10)
	for {
		switch b, err := rest.ReadByte(); {
		case err != nil:
			return nil, err
		case b == '"':
			return rest, nil
		case b != ':' && b > ' ':
			head, _ := rest.Peek(min(rest.Buffered(), 200))
			return nil, fmt.Errorf("the result is not a string: %c%s", b, head)
		}
	}
}

// eachLineOfString reads a JSON string up to its closing quote, and calls visit for each line. Of the escapes, it
// interprets only \n, because conntrack entries have no others.
func eachLineOfString(text *bufio.Reader, visit func(line []byte) error) error {
	var line []byte
	for isEscaped := false; ; {
		b, err := text.ReadByte()
		switch {
		case err != nil:
			return err
		case isEscaped && b == 'n':
			if err := visit(line); err != nil {
				return err
			}
			line = line[:0]
		case !isEscaped && b == '"':
			return visit(line)
		case isEscaped || b != '\\':
			line = append(line, b)
		}
		isEscaped = !isEscaped && b == '\\'
	}
}
