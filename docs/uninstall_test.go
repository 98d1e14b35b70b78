package docs_test

import (
	"os"
	"regexp"
	"testing"

	. "github.com/onsi/gomega"
)

// make cluster-uninstall and make cluster-kubeadm run the first indented block of this section, and CI runs neither.
func TestTheUninstallCommandsAreOneBlock(t *testing.T) {
	g := NewWithT(t)
	page, err := os.ReadFile("plugin/install.md")
	g.Expect(err).NotTo(HaveOccurred())
	block := regexp.MustCompile(`(?s)\n## Uninstall\n.*?\n(    .*?)\n\n(.*)`).FindStringSubmatch(string(page))
	g.Expect(block).NotTo(BeNil())
	g.Expect(block[1]).To(MatchRegexp(`(?s)> uninstall.yaml\n.*apply -f uninstall.yaml\n.*helm uninstall`))
	g.Expect(block[2]).To(HavePrefix("Without Helm"), "e2e/cluster/uninstall.sh stops at these words")
}
