package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/onsi/gomega"

	"towtank/agent/services/conntrack"
)

func TestSetConntrack(t *testing.T) {
	names := []string{"max", "buckets", "tcp_timeout_established", "tcp_timeout_close_wait"}
	for _, c := range []struct {
		name       string
		cores      int
		have, want string // in the order of names
		fails      bool
	}{
		{"a small node", 2, "65536 16384 432000 60", "131072 32768 86400 3600", false},
		{"a large node", 16, "262144 65536 432000 60", "524288 131072 86400 3600", false},
		{"kube-proxy's cap", 64, "262144 65536 432000 60", "1048576 262144 86400 3600", false},
		{"the owner's values", 2, "1000000 65536 600000 30", "1000000 65536 600000 30", false},
		{"no limit", 2, "0 65536 432000 60", "0 65536 86400 3600", false},
		{"one failure does not stop the rest", 2, "many 16384 432000 60", "many 32768 86400 3600", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := gomega.NewWithT(t)
			dir := t.TempDir()
			path := func(i int) string { return filepath.Join(dir, "nf_conntrack_"+names[i]) }
			for i, value := range strings.Fields(c.have) {
				g.Expect(os.WriteFile(path(i), []byte(value+"\n"), 0o600)).To(gomega.Succeed())
			}
			if err := conntrack.Tune(sysctlFiles(dir), c.cores); (err != nil) != c.fails {
				t.Errorf("got the error %v, want one: %t", err, c.fails)
			}
			for i, want := range strings.Fields(c.want) {
				g.Expect(os.ReadFile(path(i))).To(gomega.MatchRegexp("^"+want+"\n?$"), names[i])
			}
		})
	}
}

func TestProcessorsOfTheNode(t *testing.T) {
	g := gomega.NewWithT(t)
	dir := t.TempDir()
	online := runtime.NumCPU() + 3
	for i := range online {
		g.Expect(os.MkdirAll(filepath.Join(dir, fmt.Sprint("cpu", i), "topology"), 0o700)).To(gomega.Succeed())
	}
	g.Expect(os.Mkdir(filepath.Join(dir, fmt.Sprint("cpu", online)), 0o700)).To(gomega.Succeed())
	g.Expect(countCPUs(dir)).To(gomega.Equal(online))
}
