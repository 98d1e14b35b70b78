//go:build linux

package peer

import (
	"bytes"
	"encoding/gob"
	"os"

	"towtank/sim/dns"
)

// WriteZone atomically writes the DNS zone z to the given file. A server whose Port.ZoneFile names this file answers
// DNS queries from that zone.
func WriteZone(file string, z dns.Zone) error {
	var b bytes.Buffer
	if err := gob.NewEncoder(&b).Encode(z); err != nil {
		return err
	}
	if err := os.WriteFile(file+".new", b.Bytes(), 0o600); err != nil {
		return err
	}
	return os.Rename(file+".new", file)
}

// answerFromZone answers a DNS query with the records in the server's zone file, and returns the response. It returns
// nil if the given datagram is not a DNS query.
func (s *server) answerFromZone(datagram []byte) []byte {
	var z dns.Zone
	if _, isQuery := z.Answer(datagram); !isQuery {
		return nil
	}
	if b, err := os.ReadFile(s.zoneFile); err == nil { // without the file, no name exists
		_ = gob.NewDecoder(bytes.NewReader(b)).Decode(&z)
	}
	if x, ok := z.Answer(datagram); ok {
		return x.Reply[0]
	}
	return nil
}
