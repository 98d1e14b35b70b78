//go:build linux

package incluster

import (
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"towtank/agent/config/settings"
	"towtank/scenarios/lang"
)

// twoNodes returns a Site like the cluster that "make cluster" creates.
func twoNodes(t *testing.T) *Site {
	t.Helper()
	s := &Site{
		agents: &settings.File{ProxyAll: true}, serviceCIDR: netip.MustParsePrefix("10.96.0.0/16"),
		outsideIP: netip.MustParseAddr("192.168.77.254"),
	}
	if err := s.setFree("192.168.77.20-192.168.77.199"); err != nil {
		t.Fatal(err)
	}
	for i := 1; i <= 2; i++ {
		s.nodes = append(s.nodes, &node{
			name: fmt.Sprintf("node%d", i), ip: netip.AddrFrom4([4]byte{192, 168, 77, byte(i)}),
			podCIDR: netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 10, byte(i), 0}), 24),
		})
	}
	return s
}

// Every shipped scenario is either skipped with a reason, or translated so that no address of the scenarios' node
// network remains. At least ten files of each suite must run.
func TestShippedScenarios(t *testing.T) {
	s := twoNodes(t)
	for _, dir := range []string{"pods", "services", "egress"} {
		run := 0
		err := filepath.WalkDir("../../scenarios/"+dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || filepath.Ext(path) != ".scenario" {
				return err
			}
			data, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			f, err := lang.ParseBeside(path, data, lang.FilesIn(filepath.Dir(path)))
			if err != nil {
				return err
			}
			why, err := s.whySkipFile(f)
			if err == nil && why == "" && len(f.Backends()) == 0 {
				f, why, err = s.translate(f)
			}
			if err != nil || why != "" || len(f.Backends()) > 0 {
				t.Logf("%s: %s", path, why)
				return err
			}
			t.Logf("%s runs", path)
			run++
			for i, line := range strings.Split(string(f.Format()), "\n") {
				if scenarioAddrPattern.MatchString(line) && strings.Contains(line, "172.18.") &&
					!strings.HasPrefix(strings.TrimSpace(line), "#") {
					t.Errorf("%s:%d: %s", path, i+1, line)
				}
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("%s: %d files run", dir, run)
		if run < 10 {
			t.Errorf("scenarios/%s: %d files run, want 10 or more", dir, run)
		}
	}
}

func TestTranslate(t *testing.T) {
	f, err := lang.Parse("x", []byte(`# 172.18.7.7 stays in a comment
nodes n1 n2
external ext
pod default/a node=n1
apply e.yaml
settle
probe default/a -> 172.18.0.101 expect ok source=172.18.0.50
probe default/a -> 172.18.0.12 expect ok
probe default/a -> 10.96.0.2:80 expect drop
-- e.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: p}
spec: {ipRanges: [{start: 172.18.0.50, end: 172.18.0.59}], nodeSelector: {}}
`))
	if err != nil {
		t.Fatal(err)
	}
	g, why, err := twoNodes(t).translate(f)
	if err != nil || why != "" {
		t.Fatal(why, err)
	}
	text := string(g.Format())
	for _, want := range []string{
		"# 172.18.7.7 stays", "-> 192.168.77.254 expect ok source=192.168.77.20", "-> 192.168.77.2 expect ok",
		"-> 10.96.0.130:80", "{start: 192.168.77.20, end: 192.168.77.29}",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("want %q in:\n%s", want, text)
		}
	}
	f, err = lang.Parse("x", []byte(`nodes n1
apply p.yaml
-- p.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: p}
spec: {ipRanges: [{cidr: 172.18.0.48/28}, {start: 172.18.0.66, end: 172.18.0.67}], nodeSelector: {}}
`))
	if err != nil {
		t.Fatal(err)
	}
	if g, why, err = twoNodes(t).translate(f); err != nil || why != "" {
		t.Fatal(why, err)
	}
	want := "[{cidr: 192.168.77.32/28}, {start: 192.168.77.50, end: 192.168.77.51}]"
	if !strings.Contains(string(g.Format()), want) {
		t.Errorf("want %q in:\n%s", want, g.Format())
	}
	few := twoNodes(t)
	few.numFreeIPs = 9
	if _, why, _ := few.translate(f); !strings.Contains(why, "free addresses in a row") {
		t.Errorf("with 9 free addresses: %q", why)
	}
}

func TestDifference(t *testing.T) {
	from := map[string]any{"a": map[string]any{"x": int64(1), "y": "gone"}, "b": []any{int64(1)}, "c": "same"}
	to := map[string]any{"a": map[string]any{"x": int64(2)}, "b": []any{int64(1), int64(2)}, "c": "same"}
	want := map[string]any{"a": map[string]any{"x": int64(2), "y": nil}, "b": []any{int64(1), int64(2)}}
	if d := cmp.Diff(want, mergePatch(from, to)); d != "" {
		t.Error(d)
	}
	if d := mergePatch(to, to); len(d) > 0 {
		t.Errorf("no difference: got %v", d)
	}
}

// If only its digits were translated, 172.18.0.5$K would become 192.168.77.201, which is not free and may belong to a
// machine.
func TestAddressWithAVariableIsNotTranslated(t *testing.T) {
	for _, address := range []string{"172.18.0.5$K", "172.18.0.$K", "172.18.$K.5", "10.96.0.1$K"} {
		text := "nodes n1\npod default/a node=n1\nfor K in 1..2 {\n  probe default/a -> " + address + " expect ok\n}\n"
		f, err := lang.Parse("x", []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		if g, why, err := twoNodes(t).translate(f); err != nil || !strings.HasPrefix(why, "line 4: ") {
			t.Errorf("%s: skipped for %q, error %v:\n%s", address, why, err, g.Format())
		}
	}
}

func TestClusterPoliciesNeedTheirDefinition(t *testing.T) {
	const text = "nodes n1\napply p.yaml\n-- p.yaml --\napiVersion: policy.networking.k8s.io/v1beta1\n" +
		"kind: ClusterNetworkPolicy\nmetadata: {name: p}\n"
	f, err := lang.Parse("x", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	for version, skipped := range map[string]bool{"": true, "v1alpha2": false} {
		s := twoNodes(t)
		s.policyVersion = version
		if _, why, err := s.translate(f); err != nil || (why != "") != skipped {
			t.Errorf("version %q: skipped for %q, error %v", version, why, err)
		}
	}
}

func TestFilesThatNeedTheClustersOwnObjectsAreSkipped(t *testing.T) {
	const slice = "apply s.yaml\n-- s.yaml --\nendpoints: [{addresses: [%s]}]\n"
	for text, skipped := range map[string]bool{
		`patch node n1 {"spec":{"unschedulable":true}}`:              true,
		"host n1 : ip addr del fd00:18::11/64 dev eth0":              true,
		`patch service a/b {"spec":{"externalIPs":["fd00::9"]}}`:     true,
		`patch service a/b {"spec":{"externalIPs":["2001:db8::9"]}}`: true,
		`patch ippool p {"status":{"ipAddresses":[]}}`:               true,
		`patch ippool p {"spec":{"ipRanges":[]}}`:                    false,
		`patch service a/b {"status":{"loadBalancer":{}}}`:           false,
		"node-down owner/fd00:18::50":                                true,
		"external far ip=172.18.5.5,fd00:18::5:5":                    true,
		"address n1 add fd00:18::60":                                 false,
		"probe node/n1 -> [fd00:18::60]:80 expect ok":                false,
		"dns example.com 203.0.113.1":                                true,
		fmt.Sprintf(slice, "10.10.1.3"):                              true,
		fmt.Sprintf(slice, "10.10.1.0/24"):                           true,
		fmt.Sprintf(slice, "203.0.113.1"):                            false,
	} {
		f, err := lang.Parse("x", []byte("nodes n1\n"+text))
		if err != nil {
			t.Fatal(err)
		}
		s := twoNodes(t)
		why, err := s.whySkipFile(f)
		if err == nil && why == "" {
			_, why, err = s.translate(f)
		}
		if err != nil || (why != "") != skipped {
			t.Errorf("%s: skipped for %q, error %v", text, why, err)
		}
	}
}

func TestFilesThatNeedMoreThanTestPodsAreSkipped(t *testing.T) {
	for manifest, skipped := range map[string]bool{
		"metadata: {annotations: {towtank/start-after: 20s}}": true,
		"metadata: {annotations: {towtank/run-for: 5s}}":      true,
		"ports: [{containerPort: 80, hostPort: 80}]":          true,
		"kind: Job": true,
		"metadata: {annotations: {towtank/stop-after: 5s}}": false,
		"kind: Pod # not towtank/start-after":               false,
	} {
		f, err := lang.Parse("x", []byte("nodes n1\napply m.yaml\n-- m.yaml --\n"+manifest+"\n"))
		if err != nil {
			t.Fatal(err)
		}
		if _, why, err := twoNodes(t).translate(f); err != nil || (why != "") != skipped {
			t.Errorf("%s: skipped for %q, error %v", manifest, why, err)
		}
	}
}
