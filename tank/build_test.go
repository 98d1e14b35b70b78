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

	"towtank/tank"
)

// Limits of what a small user of tank compiles. Raise them only for something that such a user needs.
const (
	maxPackages = 760 // including the standard library
	// maxArchiveBytes is exceeded if the package compiles the methods of the agent's generic types again.
	maxArchiveBytes = 4800 << 10
)

func goList(g Gomega, args ...string) []string {
	out, err := exec.Command("go", append([]string{"list"}, args...)...).Output()
	g.Expect(err).NotTo(HaveOccurred())
	return strings.Split(strings.TrimSpace(string(out)), "\n")
}

func TestSmallUserCompilesLittle(t *testing.T) {
	g := NewWithT(t)
	packages := goList(g, "-deps", "./testdata/small")
	g.Expect(len(packages)).To(BeNumerically("<=", maxPackages))
	unwanted := MatchRegexp(`^plugin$|kustomize|/informers|kubernetes/fake$|netlink|e2e/netns|agent/shell`)
	g.Expect(packages).NotTo(ContainElement(unwanted))
	g.Expect(goList(g, "-deps", "-test", "../scenarios/suites/...")).NotTo(ContainElement(unwanted))

	archive, err := os.Stat(goList(g, "-export", "-f", "{{.Export}}", "./testdata/small")[0])
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(archive.Size()).To(BeNumerically("<=", maxArchiveBytes))
}

// The renderer is built by the go command, also if the test has changed its directory and its PATH.
func TestApplyRendersAKustomization(t *testing.T) {
	g, dir := NewWithT(t), t.TempDir()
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
