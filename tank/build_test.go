package tank_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/lib/slow"
	"towtank/tank"
)

// maxPackages limits how many packages a small user of tank compiles besides kustomize and the standard library, whose
// size depends on the version of Go and on cgo. It leaves room for new packages, but not for another large dependency.
const maxPackages = 600

// goLines runs the go command, and returns the lines that it prints.
func goLines(g Gomega, args ...string) []string {
	out, err := exec.Command("go", args...).Output()
	g.Expect(err).NotTo(HaveOccurred())
	return strings.Split(strings.TrimSpace(string(out)), "\n")
}

func TestSmallUserCompilesLittle(t *testing.T) {
	g := NewWithT(t)
	dependencies := func(args ...string) []string {
		list := []string{"list", "-deps", "-f", "{{if not .Standard}}{{.ImportPath}}{{end}}"}
		return goLines(g, append(list, args...)...)
	}
	const withoutKustomize = "-tags=towtank_no_kustomize"
	g.Expect(len(dependencies(withoutKustomize, "./testdata/small"))).To(BeNumerically("<=", maxPackages))
	g.Expect(dependencies(withoutKustomize, "./testdata/small")).NotTo(ContainElement(ContainSubstring("kustomize")))

	unwanted := MatchRegexp(`/informers|kubernetes/fake$|netlink|e2e/netns|agent/shell`)
	g.Expect(dependencies("./testdata/small")).NotTo(ContainElement(unwanted))
	g.Expect(dependencies("-test", "../scenarios/suites/...")).NotTo(ContainElement(unwanted))
}

// A package that can reach a generic type compiles its methods again, which is slow for the agent's tables.
func TestSmallUserCompilesNoMethodOfTheAgent(t *testing.T) {
	g := NewWithT(t)
	symbols := func(pkg string) []string {
		archive := goLines(g, "list", "-export", "-f", "{{.Export}}", pkg)[0]
		return goLines(g, "tool", "nm", archive)
	}
	agentFunction := MatchRegexp(` T towtank/agent[/.]`)
	g.Expect(symbols("towtank/agent/nodes")).To(ContainElement(agentFunction))
	g.Expect(symbols("./testdata/small")).NotTo(ContainElement(agentFunction))
}

// Rendering also works if the test has changed its directory and its PATH.
func TestApplyRendersAKustomization(t *testing.T) {
	g := NewWithT(t)
	dir := t.TempDir()
	for name, text := range map[string]string{
		"kustomization.yaml": "{namePrefix: blue-, resources: [web.yaml]}",
		"web.yaml":           "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}",
	} {
		g.Expect(os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600)).To(Succeed())
	}
	t.Chdir(dir)
	t.Setenv("PATH", "")
	services := tank.Start(t).Apply(".").Client().CoreV1().Services("default")
	g.Expect(errorOf(services.Get(t.Context(), "blue-web", metav1.GetOptions{}))).To(Succeed())
	g.Expect(errorOf(services.Get(t.Context(), "web", metav1.GetOptions{}))).To(Satisfy(apierrors.IsNotFound))
}

// A test that is compiled in one place may run in another, such as a container image without Go.
func TestCompiledTestRendersWithoutGo(t *testing.T) {
	test := exec.Command(os.Args[0], "-test.v", "-test.run=^TestApplyRendersAKustomization$")
	test.Dir = t.TempDir()
	test.Env = []string{"PATH=" + t.TempDir()}
	out, err := test.CombinedOutput()
	NewWithT(t).Expect(string(out)).To(ContainSubstring("--- PASS"), "%v", err)
}

func TestRenderingWithoutLinkedKustomize(t *testing.T) {
	slow.Test(t)
	g := NewWithT(t)
	out := goLines(g, "test", "-v", "-vet=off", "-tags=towtank_no_kustomize", "-run=^TestApplyRendersAKustomization$")
	g.Expect(out).To(ContainElement(HavePrefix("--- PASS")))
}
