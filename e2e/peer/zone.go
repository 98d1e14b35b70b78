//go:build linux

package peer

import (
	"bytes"
	"encoding/gob"
	"os"

	"towtank/sim/dns"
)

// WriteZone atomically writes z to file. Servers whose Port.ZoneFile names that file answer DNS queries from it.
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

// answerFromZone returns the response to a DNS query from the server's zone file, or nil if datagram is not a DNS
// query.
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
