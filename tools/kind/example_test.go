package main

import (
	"net/netip"
	"strings"
	"testing"
)

func TestPoolIn(t *testing.T) {
	for subnet, want := range map[string]string{
		"172.18.0.5/16":   "172.18.128.0/28",
		"192.168.16.5/20": "192.168.24.0/28",
		"10.0.0.69/26":    "10.0.0.96/28",
		"10.0.0.5/27":     "",
		"fd00::5/16":      "",
	} {
		got, err := poolIn(netip.MustParsePrefix(subnet))
		if (err != nil) != (want == "") || (err == nil && got.String() != want) {
			t.Errorf("%s: got %s, %v, want %q", subnet, got, err, want)
		}
	}
}

func TestInstructionsEndWithTheTools(t *testing.T) {
	var text strings.Builder
	succeed(t, templates.ExecuteTemplate(&text, "instructions.tmpl", example{Server: netip.MustParseAddr("192.0.2.5")}))
	const want = `
    bin/towtank trace --brief client 192.0.2.5:80
    bin/towtank observe -f
    bin/towtank check --outside 192.0.2.5:80
`
	if !strings.HasSuffix(text.String(), want) {
		t.Errorf("got\n%s\nwant it to end with%s", &text, want)
	}
}
