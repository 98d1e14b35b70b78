package boundary

import "testing"

func TestParseOldAddresses(t *testing.T) {
	for text, want := range map[string]string{
		"010.096.000.001": "10.96.0.1", "10.96.0.1": "10.96.0.1", "000.0.0.00": "0.0.0.0", "fd00::1": "fd00::1",
		"": "invalid IP", "x.0.0.1": "invalid IP", "10.0.0": "invalid IP",
		"0300.0.0.1": "invalid IP", ".0.0.1": "invalid IP",
	} {
		if a, err := ParseAddr(text); a.String() != want || (err == nil) != a.IsValid() {
			t.Errorf("%q: %s, %v; want %s", text, a, err, want)
		}
	}
	for text, want := range map[string]string{
		"010.000.000.000/8": "10.0.0.0/8", "10.0.0.0/08": "invalid Prefix", "fd00::/64": "fd00::/64",
	} {
		if p, err := ParsePrefix(text); p.String() != want || (err == nil) != p.IsValid() {
			t.Errorf("%q: %s, %v; want %s", text, p, err, want)
		}
	}
}
