//go:build linux

package serve

import (
	"os"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/internal/view/chromium"
)

func TestPageActsOnTheCluster(t *testing.T) {
	if os.Getenv("TOWTANK_CHROMIUM") == "" {
		t.Skip("without TOWTANK_CHROMIUM=1 no browser is started")
	}
	s := start(t, "--no-controller-manager")
	s.run("helm install shop ../../examples/chart/shop")
	b, err := chromium.Start()
	s.Expect(err).NotTo(HaveOccurred())
	defer b.Close() //nolint:errcheck // the test has ended
	wait := func(expression string) { s.ExpectWithOffset(1, b.Wait(expression, time.Minute)).To(Succeed()) }
	waitForText := func(text string) { wait(`document.getElementById("live").textContent.includes("` + text + `")`) }
	press := func(text string) {
		wait(`(b => b && (b.click(), true))([...document.querySelectorAll("button")].find(b => b.textContent == "` +
			text + `"))`)
	}
	s.Expect(b.Size(1440, 900, false)).To(Succeed())
	s.Expect(b.Open(s.url)).To(Succeed())
	waitForText("Live:")
	press("Cluster")
	wait(`(n => n && (n.click(), true))(document.querySelector('#board [data-id="node/n2"]'))`)
	press("Kill the node")
	s.eventually("kubectl get node n2").WithTimeout(shortTimeout).Should(ContainSubstring("NotReady"))
	waitForText("node-down n2")
	wait(`towtankPage.things.get("node/n2")?.wrong == "off"`)
	press("Switch it on")
	s.eventually("kubectl get node n2").Should(ContainSubstring(" Ready"))

	wait(`(towtankPage.load({name: "other", source: "nodes a\n"}), true)`)
	waitForText("Not live: this is a copy")
	press("Back to the live cluster")
	waitForText("Live:")
	s.Expect(s.interrupt()).To(Succeed())
	waitForText("does not answer")
}
