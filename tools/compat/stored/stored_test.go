// Package stored_test opens the data that releases have stored, and checks that the current code reads the same values.
//
// testdata/released/VERSION has the files of one release. The release's own code wrote them, so never edit them. Most
// describe the cluster of shop.scenario: shop/web on n1 leaves through the Egress IP 172.18.0.50 on n2, and a
// NetworkPolicy admits only shop/web to shop/db. README.md says how each file is created.
package stored_test

import (
	"bytes"
	"encoding/json"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/agent/config/settings"
	"towtank/cmd/towtank/cli"
)

const (
	egressIP     = "172.18.0.50"
	egressHolder = "n2"
)

// storedFile is a file that a release has written.
type storedFile struct {
	// version can be compared as a string, as long as each of its numbers has one digit.
	version string
	path    string
	data    []byte
}

// forEachRelease runs test as a subtest for each release that has a file with the given name.
func forEachRelease(t *testing.T, name string, test func(*testing.T, Gomega, storedFile)) {
	paths, err := filepath.Glob(path.Join("testdata/released/*", name))
	if err != nil || len(paths) == 0 {
		t.Fatalf("no release has the file %s: %v", name, err)
	}
	for _, file := range paths {
		version := filepath.Base(filepath.Dir(file))
		t.Run(version, func(t *testing.T) {
			g := NewWithT(t)
			data, err := os.ReadFile(file)
			g.Expect(err).NotTo(HaveOccurred())
			test(t, g, storedFile{version: version, path: file, data: data})
		})
	}
}

// towtank runs the command line, and returns its output with single spaces between the words.
func towtank(g Gomega, wantStatus int, args ...string) string {
	var out bytes.Buffer
	status := cli.Main(args, strings.NewReader(""), &out, &out)
	g.Expect(status).To(Equal(wantStatus), "towtank %s:\n%s", args, &out)
	return strings.Join(strings.Fields(out.String()), " ")
}

// lostKeys encodes decoded, and returns the paths of the values in the stored JSON that differ in the result.
func lostKeys(g Gomega, stored []byte, decoded any) []string {
	encoded, err := json.Marshal(decoded)
	g.Expect(err).NotTo(HaveOccurred())
	var before, after any
	g.Expect(json.Unmarshal(stored, &before)).To(Succeed())
	g.Expect(json.Unmarshal(encoded, &after)).To(Succeed())
	return differences("", before, after)
}

func differences(at string, before, after any) (paths []string) {
	switch before := before.(type) {
	case map[string]any:
		object, _ := after.(map[string]any)
		for _, key := range slices.Sorted(maps.Keys(before)) {
			paths = append(paths, differences(at+"."+key, before[key], object[key])...)
		}
	case []any:
		list, _ := after.([]any)
		if len(list) != len(before) {
			return []string{at}
		}
		for i := range before {
			paths = append(paths, differences(at+"[]", before[i], list[i])...)
		}
	default:
		if before != nil && before != after {
			return []string{at}
		}
	}
	return paths
}

// notedSettings has, by release, the retired settings whose stored values ask for another behaviour than the present
// one. The files of 0.6.0 and 0.8.0 also have retired settings that ask for the present behaviour.
var notedSettings = map[string][]string{
	"0.5.0": {"defaults"},
	"0.6.0": {"defaults"},
	"0.7.0": {"defaults", "releaseUnhealthy", "assignBySubnet", "extendAffinity", "releaseOutOfService"},
}

// expectRetiredNotes checks that notes has one entry for each of the release's notedSettings, and none for any other
// retired setting.
func expectRetiredNotes(g Gomega, version string, notes []string) {
	var names []string
	for _, note := range notes {
		for _, name := range settings.RetiredNames() {
			if strings.Contains(note, name) {
				g.Expect(note).To(HavePrefix(name + " is retired"))
				names = append(names, name)
			}
		}
	}
	g.Expect(names).To(ConsistOf(notedSettings[version]))
}
