package netconf

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"towtank/agent/boundary"
)

// A setting without effect is rejected, because the user would otherwise believe that it works.
func TestSettingsThatDoNothingAreRefused(t *testing.T) {
	for conf, refused := range map[string]string{
		`{"name": "towtank", "type": "towtank-cni", "capabilities": {"portMappings": true}}`:  "",
		`{"cniVersion": "1.1.0", "type": "towtank-cni", "socket": "/run/x.sock", "ipam": {}}`: "",
		`{"type": "towtank-cni", "cni.dev/valid-attachments": []}`:                            "",
		`{"type": "towtank-cni", "ipam": {"type": "host-local"}}`:                             "",
		`{"type": "towtank-cni", "ipam": {"type": "static", "addresses": []}}`:                "",
		`{"type": "towtank-cni", "ipam": {"type": "dhcp"}}`:                                   `found type "dhcp"`,
		`{"type": "towtank-cni", "mtu": 9000}`:                                                `"mtu": 9000`,
		`{"type": "towtank-cni", "vlan": 7}`:                                                  `"vlan": 7`,
		`{"type": "towtank-cni", "deviceID": "0000:03:02.0", "pciBusID": "0000:03:02.0"}`:     "",
		`{"type": "towtank-cni", "deviceID": "0000:03:02.0", "spoofchk": "on"}`:               `"spoofchk"`,
		`{"type": `: "network configuration: ",
	} {
		err := Check([]byte(conf), "eth0")
		if (refused == "" && err != nil) || (refused != "" && (err == nil || !strings.Contains(err.Error(), refused))) {
			t.Errorf("%s: found %v, want %q", conf, err, refused)
		}
	}
}

func TestValuesOfWrongType(t *testing.T) {
	for conf, want := range map[string]string{
		`{"type": "towtank-cni", "vlan": "7"}`:              "vlan: found string, want a number up to 65535",
		`{"type": "towtank-cni", "vlan": 70000}`:            "vlan: found number 70000, want a number up to 65535",
		`{"type": "towtank-cni", "ipam": "host-local"}`:     "ipam: found string, want an object",
		`{"type": "towtank-cni", "ipam": {"type": ["no"]}}`: "ipam.type: found array, want a string",
	} {
		_, err := Parse([]byte(conf))
		if err == nil || !strings.HasSuffix(err.Error(), "network configuration: "+want) {
			t.Errorf("%s: found %v, want %s", conf, err, want)
		}
	}
}

// Each plugin of a list gets its own configuration, plus the list's name and cniVersion.
func TestPlugins(t *testing.T) {
	const list = `{"name": "x", "cniVersion": "1.0.0", "plugins": [{"type": "ptp"}, {"type": "towtank-cni"}]}`
	for text, want := range map[string]string{
		``:                `[""]`,
		`{"name": "one"}`: `["{\"name\": \"one\"}"]`,
		list: `["{\"cniVersion\":\"1.0.0\",` +
			`\"name\":\"x\",\"type\":\"ptp\"}" "{\"cniVersion\":\"1.0.0\",\"name\":\"x\",\"type\":\"towtank-cni\"}"]`,
	} {
		if got, err := Plugins(text); err != nil || fmt.Sprintf("%q", got) != want {
			t.Errorf("%s: found %q, %v, want %s", text, got, err, want)
		}
	}
}

// The agent allocates addresses, unless the configuration names an IPAM plugin with its own address range.
func TestDelegates(t *testing.T) {
	for conf, plugin := range map[string]bool{
		`{}`:                               false,
		`{"ipam": {}}`:                     false,
		`{"ipam": {"type": "host-local"}}`: false,
		`{"ipam": {"type": "dhcp"}}`:       false, // ADD rejects it, so DEL has nothing to release
		`{"ipam": {"type": "static"}}`:     true,
		`{"ipam": {"type": "host-local", "subnet": "10.50.0.0/24"}}`: true,
	} {
		c, err := Parse([]byte(conf))
		if err != nil || c.Delegates() != plugin {
			t.Errorf("%s: found %v, %v, want %t", conf, c, err, plugin)
		}
	}
}

// An address is allocated before the agent uses it, and released only after the agent has stopped using it.
func TestOrderOfCalls(t *testing.T) {
	for _, c := range []struct {
		verb  boundary.CNIVerb
		fails string // the first call that fails
		want  string
	}{
		{"ADD", "", "ipam ADD, agent ADD: ok"},
		{"ADD", "ipam ADD", "ipam ADD: refused"},
		{"ADD", "agent ADD", "ipam ADD, agent ADD, agent DEL, ipam DEL: refused"},
		{"DEL", "", "agent DEL, ipam DEL: ok"},
		{"DEL", "agent DEL", "agent DEL: refused"},
		{"DEL", "ipam DEL", "agent DEL, ipam DEL: refused"},
		{"GC", "", "agent GC, ipam GC: ok"},
	} {
		var calls []string
		call := func(who string, verb boundary.CNIVerb) error {
			calls = append(calls, who+" "+string(verb))
			if c.fails == calls[len(calls)-1] {
				return errors.New("it fails")
			}
			return nil
		}
		ipam := func(verb boundary.CNIVerb) (*boundary.Given, error) { return &boundary.Given{}, call("ipam", verb) }
		agent := func(verb boundary.CNIVerb, given *boundary.Given, done func(boundary.CNIReply)) {
			if (given != nil) != (verb == boundary.CNIAdd) {
				t.Errorf("%s: the agent was told of %v", verb, given)
			}
			r := boundary.CNIReply{}
			if call("agent", verb) != nil {
				r.Err = &boundary.CNIError{Code: boundary.CNITryAgainLater}
			}
			done(r)
		}
		got := ""
		Call(c.verb, ipam, agent, func(r boundary.CNIReply) {
			got = strings.Join(calls, ", ") + map[bool]string{true: ": ok", false: ": refused"}[r.Err == nil]
		})
		if got != c.want {
			t.Errorf("%s where %q fails: found %s, want %s", c.verb, c.fails, got, c.want)
		}
	}
}
