package ovs

import "testing"

func TestOffloaded(t *testing.T) {
	const show = `system@ovs-system:
  flows         : (current 14) (avg 11) (max 20) (limit 200000)
  offloaded flows : 9
  dump duration : 1ms
  ufid enabled : true
`
	if got, want := parseOffloadStatus(show), "on, 9 flows"; got != want {
		t.Errorf("found %q, want %q", got, want)
	}
	const showWithoutOffload = "system@ovs-system:\n  flows         : (current 14)\n"
	if got, want := parseOffloadStatus(showWithoutOffload), "off: no port has a device that takes flows"; got != want {
		t.Errorf("found %q, want %q", got, want)
	}
}
