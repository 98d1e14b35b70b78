package openflow_test

import (
	"testing"

	"towtank/datapath/openflow"
)

// Antrea's cookies consist of the agent's run number, the kind of flow, and an ID. Towtank's cookies and hand-picked
// ones belong to no Round.
func TestRoundOf(t *testing.T) {
	for cookie, want := range map[uint64]string{
		0x5030000000000:  "cookie=0x5000000000000/0xfffff0ff00000000",
		0x5030000000007:  "cookie=0x5000000000000/0xfffff0ff00000000",
		0xff000000000000: "cookie=0xff000000000000/0xfffff0ff00000000",
		0:                "", 0x2a: "", 0x177f8cc7eaf4d6f: "", 0x5f30000000000: "", 0x100030000000000: "",
	} {
		r, is := openflow.RoundOf(cookie)
		if is != (want != "") || (is && (r.String() != want || !r.Has(cookie))) {
			t.Errorf("%#x: got %s, %t, want %q", cookie, r, is, want)
		}
	}
}
