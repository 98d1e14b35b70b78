package suite_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/tank"
	"towtank/tank/suite"
)

// failing is the environment variable that TestFailures sets to add the specs that must fail. Its value is a directory.
const failing = "SUITE_TEST_FAILING"

func TestSuite(t *testing.T) { suite.Run(t, "Package suite") }

var _ = suite.Scenarios("testdata/*.scenario")

var _ = suite.Describe("Start", func() {
	It("leaves node ports to kube-proxy, as the chart does", func() {
		k := suite.Start().AddExternal("ext").CreatePod("default/web", "n1", tank.Labels{"app": "web"})
		k.Apply("{apiVersion: v1, kind: Service, metadata: {name: web}, " +
			"spec: {type: NodePort, selector: {app: web}, ports: [{port: 8080}]}}")
		Expect(k.Connection("ext", "nodeport/n1/default/web")).To(tank.BeRejected())
	})
})

var _ = It("A Replay makes each change once per round, and checks after several", func() {
	replay := suite.NewReplay(suite.Start())
	checks := 0
	var made []int
	var changes []func()
	for i := range 12 {
		changes = append(changes, func() { made = append(made, i) })
	}
	replay.Play(func() { checks++ }, changes...)
	Expect(made).To(HaveLen(12 * replay.Rounds))
	for round := range slices.Chunk(made, 12) {
		Expect(round).To(ConsistOf(0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11))
	}
	Expect(checks).To(BeNumerically("~", 4.5*float64(replay.Rounds), 1.5*float64(replay.Rounds)))
})

var _ = os.Getenv(failing) != "" && Describe("Failing", func() {
	fail := func(k *tank.Tank) {
		k.InjectFault("n1", tank.Fault{Operation: "switch"}).CreatePod("default/a", "n1")
		Expect(k.Connection("node/n2", "default/a")).To(tank.BeDropped())
	}
	It("assertion", func() { fail(suite.Start()) })
	It("call", func() { suite.Start().Cordon("n9") })
	It("matcher", func() { Eventually(suite.Start().Address("192.0.2.1")).Should(tank.BeHeldBy("n1")) })
	It("status", func() {
		k := suite.Start().CreatePod("default/a", "n1")
		Eventually(k.Client().CoreV1().Pods("default").Get, "1m", "50ms").MustPassRepeatedly(20).
			WithArguments(context.Background(), "a", metav1.GetOptions{}).Should(HaveField("Status.PodIP", ""))
	})
	It("plain", func() { fail(tank.Start(GinkgoT(), tank.AutoSettle())) })
	suite.Scenarios(filepath.Join(os.Getenv(failing), "*.scenario"))
	suite.Scenarios("nothing")
})

func TestFailures(t *testing.T) {
	g := NewWithT(t)
	dir := t.TempDir()
	const wrong = "# seed=7\nnodes n1 n2\nsettle\nprobe node/n1 -> node/n2 expect drop\n"
	g.Expect(os.WriteFile(filepath.Join(dir, "wrong.scenario"), []byte(wrong), 0o600)).To(Succeed())
	for focus, want := range map[string]string{
		"assertion": `(?s)\[FAILED\] test.scenario:\d+ FAIL probe.*agents logged.*Failed to apply datapath object` +
			`.*To replay.*nodes n1 n2.*In \[It\] at: [^\n]*suite_test.go`,
		"call":    `(?s)\[FAILED\] [^\n]*n9.*To replay.*In \[It\] at: [^\n]*suite_test.go`,
		"matcher": `(?s)\[FAILED\] Eventually and Consistently.*In \[It\] at: [^\n]*suite_test.go`,
		"status":  `\[FAILED\] .*suite_test.go:\d+: Eventually and Consistently`,
		"plain":   `(?s)agents logged.*towtank view --seed 1 \S+\.scenario\n.*\[FAILED\] test.scenario:\d+ FAIL probe`,
		"wrong":   `(?s)wrong.scenario:4 FAIL probe.*towtank view --seed 7`,
		"nothing": `nothing: no file matches`,
	} {
		test := exec.Command(os.Args[0], "-test.run=TestSuite", "-ginkgo.no-color", "-ginkgo.focus=Failing .*"+focus)
		test.Env = append(os.Environ(), failing+"="+dir, "TMPDIR="+dir)
		out, err := test.CombinedOutput()
		g.Expect(errors.As(err, new(*exec.ExitError))).To(BeTrue(), "%s has not failed: %v", focus, err)
		g.Expect(string(out)).To(MatchRegexp(want), focus)
	}
}
