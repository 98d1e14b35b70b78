package stored_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"io"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
	"github.com/onsi/gomega/types"

	"towtank/agent/config/settings"
	"towtank/agent/inspect/snapshot"
	"towtank/internal/diagnose/bundle"
)

// runningSettings has, by release, some settings of the agents in the bundle. They differ from chosenSettings where a
// default has changed since that release.
var runningSettings = map[string]types.GomegaMatcher{
	"0.3.0": haveSettings("enforce", false, true),
	"0.4.0": haveSettings("enforce", true, false),
	"0.5.0": haveSettings("audit", true, false),
	"0.6.0": haveSettings("enforce", false, true),
	"0.7.0": haveSettings("enforce", true, false),
	"0.8.0": haveSettings("enforce", true, false),
}

func TestBundle(t *testing.T) {
	forEachRelease(t, "bundle.tar.gz", func(t *testing.T, g Gomega, file storedFile) {
		t.Parallel()
		b, err := bundle.Read(file.path)
		g.Expect(err).NotTo(HaveOccurred())
		p, err := b.Plan("")
		g.Expect(err).NotTo(HaveOccurred())
		g.Expect(p.Real.Compared).To(ConsistOf("n1", "n2"))
		g.Expect(p.Real.Down).To(BeEmpty())
		g.Expect(p.Real.Settings).To(runningSettings[file.version])
		expectRetiredNotes(g, file.version, p.Assumptions)

		g.Expect(towtank(g, 0, "trace", file.path, "shop/web", "192.0.2.1:443")).To(
			MatchRegexp(`verdict: ok source=%s .* via=%s `, egressIP, egressHolder))
	})
}

func TestSnapshotInBundle(t *testing.T) {
	forEachRelease(t, "bundle.tar.gz", func(_ *testing.T, g Gomega, file storedFile) {
		data := fileInBundle(g, file.data, "nodes/"+egressHolder+"/node.json")
		var node snapshot.Node
		g.Expect(json.Unmarshal(data, &node)).To(Succeed())
		// The two flags selected placements for agents older than 0.6.0, which no longer exist.
		retired := append(settings.RetiredNames(), ".members.EarlierRelease", ".members.FirstRelease")
		for _, key := range lostKeys(g, data, node) {
			g.Expect(strings.TrimPrefix(key, ".config.")).To(BeElementOf(retired))
		}
		g.Expect(node.Config.TransportV4.String()).To(Equal("172.18.0.12/16"))
		g.Expect(node.Members.Alive).To(ConsistOf("n1", "n2"))
		if file.version >= "0.5.0" {
			g.Expect(node.Members.Claims).To(ConsistOf(And(
				HaveField("IP.String()", egressIP), HaveField("Holder", egressHolder))))
		}

		var texts []string
		for _, stored := range node.Objects {
			object, err := stored.Parse()
			g.Expect(err).NotTo(HaveOccurred())
			texts = append(texts, object.String())
		}
		g.Expect(texts).To(ContainElements(
			HavePrefix(egressIP+"/32 dev eth0"),
			MatchRegexp(`tun_dst=%s actions=set_field:0x1->reg5,`, egressIP),
			MatchRegexp(`--mark 0x1/0x1fff .*-j SNAT --to-source %s$`, egressIP)))
	})
}

func fileInBundle(g Gomega, archive []byte, name string) []byte {
	unpacked, err := gzip.NewReader(bytes.NewReader(archive))
	g.Expect(err).NotTo(HaveOccurred())
	files := tar.NewReader(unpacked)
	for {
		header, err := files.Next()
		g.Expect(err).NotTo(HaveOccurred(), "looking for %s", name)
		if header.Name == "towtank-bundle/"+name {
			data, err := io.ReadAll(files)
			g.Expect(err).NotTo(HaveOccurred())
			return data
		}
	}
}
