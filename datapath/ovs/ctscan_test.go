package ovs

import (
	"context"
	"io"
	"net"
	"net/netip"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"towtank/datapath/ctscan"
)

const (
	entryTuples = ",orig=(src=10.0.0.2,dst=10.96.0.1,sport=8,dport=53)," +
		"reply=(src=10.0.0.9,dst=10.0.0.2,sport=53,dport=8)"
	tcpLine = "tcp" + entryTuples + `,zone=5,protoinfo=(state=ESTABLISHED)\n`
	udpLine = "udp" + entryTuples + `,zone=5,mark=16\n`
)

// scanReply scans zone 5 of a control socket that writes the parts of its reply one after the other.
func scanReply(t *testing.T, visit func(ctscan.Batch), parts ...string) error {
	path := filepath.Join(t.TempDir(), "control")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		if c, err := l.Accept(); err == nil {
			defer c.Close()
			_, _ = c.Read(make([]byte, 1000))
			for _, part := range parts {
				_, _ = io.WriteString(c, part)
			}
		}
	}()
	s := &Switch{cfg: Config{Control: path, Post: func(f func()) { f() }}, lifetime: context.Background()}
	r := ctscan.Request{Zones: []uint16{5}}
	r.Scope.Add(netip.MustParsePrefix("10.0.0.8/30"))
	result := make(chan error)
	s.ScanConntrack(r, visit, func(err error) { result <- err })
	return <-result
}

func TestScanOfReplies(t *testing.T) {
	for _, c := range []struct {
		reply, wantErr string
		entries        int
	}{
		{`{"id":0,"error":null,"result":"` + tcpLine + `pigeon,\"\\\n` + udpLine + `"}`, "", 1},
		{`{"result" : "` + udpLine + strings.TrimSuffix(udpLine, `\n`) + `","id":0}`, "", 2},
		{`{"id":0,"result":"","error":null}`, "", 0},
		{`{"id":0,"error":"no datapaths exist"}`, "no datapaths exist", 0},
		{`{"id":0,"result":null,"error":"no datapaths exist"}`, "no datapaths exist", 0},
		{`{"id":0,"result":"` + tcpLine, "EOF", 0},
	} {
		entries := 0
		err := scanReply(t, func(b ctscan.Batch) { entries += len(b.Entries) }, c.reply)
		errMatches := (err == nil) == (c.wantErr == "") && (err == nil || strings.Contains(err.Error(), c.wantErr))
		if entries != c.entries || !errMatches {
			t.Errorf("%s: got %d entries and %v, want %d and %q", c.reply, entries, err, c.entries, c.wantErr)
		}
	}
}

// The reply for 250,000 entries has over 30 MB, and the scan must never hold it.
func TestScanStreams(t *testing.T) {
	thousand := strings.Repeat(tcpLine+udpLine, 500)
	parts := []string{`{"id":0,"result":"`}
	for range 250 {
		parts = append(parts, thousand)
	}
	liveBytes := func() int {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}
	before := liveBytes()
	var entries, added int
	err := scanReply(t, func(b ctscan.Batch) {
		entries += len(b.Entries)
		added = max(added, liveBytes()-before)
	}, append(parts, `"}`)...)
	if err != nil || entries != 125_000 || added > 2_000_000 {
		t.Errorf("got %d entries with %d more bytes and %v, want 125000 with at most 2 MB", entries, added, err)
	}
}
