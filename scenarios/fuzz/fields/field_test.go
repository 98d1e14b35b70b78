package fields

import (
	"net/netip"
	"reflect"
	"testing"
)

func TestEachRowSaysHowItsFieldChanges(t *testing.T) {
	seen := map[string]bool{}
	for _, f := range Table() {
		ways := 0
		for _, isSet := range []bool{len(f.Values) > 1, len(f.Steps) > 0, f.ChangedBy != "", f.Exempt != ""} {
			if isSet {
				ways++
			}
		}
		if ways != 1 || seen[f.Name()] {
			t.Errorf("%s needs one row, with exactly one of: two or more Values, Steps, ChangedBy, Exempt", f.Name())
		}
		seen[f.Name()] = true
	}
}

// Each value decodes in both IP families, and gives another object than the row's other values.
func TestValuesDiffer(t *testing.T) {
	c := &Cluster{}
	for i := range c.Nodes {
		address := func(last byte) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, byte(i), last}) }
		c.Nodes[i] = Node{
			Name:    "abc"[i : i+1],
			Address: [2]netip.Addr{address(1), address(2)},
			Server:  [2]netip.Addr{address(3), address(4)},
		}
	}
	for _, c.IPv6 = range []bool{false, true} {
		for _, f := range Table() {
			var objects []Object
			for _, value := range f.Values {
				o := c.With(Object{}, &f, value, 0)
				for _, earlier := range objects {
					if reflect.DeepEqual(o, earlier) {
						t.Errorf("%s: the value %s repeats an earlier one", f.Name(), value)
					}
				}
				objects = append(objects, o)
			}
		}
	}
}

func TestWithAndPatchFrom(t *testing.T) {
	c := &Cluster{}
	old := c.Decode("{metadata: {labels: {a.b/c: x, d: z}}, spec: {ports: [{port: 1}, {port: 2}]}}")
	for _, test := range []struct {
		field       Field
		value, want string
	}{
		{Field{Path: "metadata.labels[a.b/c]"}, "null", `{"metadata":{"labels":{"a.b/c":null}}}`},
		{Field{Path: "spec.ports[].port"}, "3", `{"spec":{"ports":[{"port":1},{"port":3}]}}`},
		{Field{Path: "spec.ports[].port", At: "spec.ports"}, "[]", `{"spec":{"ports":[]}}`},
		{Field{Path: "spec.ips[]", With: "{spec: {ports: null}}"}, "$ext",
			`{"spec":{"ips":["172.18.0.101"],"ports":null}}`},
		{Field{Path: "status.ip", At: Merged}, "{status: {ip: $extOther}}", `{"status":{"ip":"fd00:18::101"}}`},
	} {
		if got := c.With(old, &test.field, test.value, 3).PatchFrom(old); got != test.want {
			t.Errorf("%s = %s: the patch is %s, want %s", test.field.Path, test.value, got, test.want)
		}
	}
}
