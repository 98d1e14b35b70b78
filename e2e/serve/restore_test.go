//go:build linux

package serve

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	. "github.com/onsi/gomega"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/boundary/restart"
	"towtank/agent/shell"
)

// etcd is restored without a revision bump, while the production shell watches on four paths. On each path, the shell
// must forget the Service that the restore has lost, and learn of a new one.
func TestShellNoticesARestoredEtcd(t *testing.T) {
	s := startAPIServer(t)
	t.Setenv("HTTP2_READ_IDLE_TIMEOUT_SECONDS", "0") // or a slow restore would end the held connection
	held, release := context.WithCancel(t.Context())
	defer release()
	closing := s.startBalancer(t, nil)
	late := s.startBalancer(t, nil)
	early := map[string]*watchingShell{
		"direct":                    s.startShell(t, s.kubeconfig),
		"balancer closes":           s.startShell(t, closing.kubeconfig),
		"balancer hides the outage": s.startShell(t, s.startBalancer(t, held.Done()).kubeconfig),
	}
	overtaken := s.startShell(t, late.kubeconfig)

	const create = "kubectl create service clusterip --tcp=80 "
	const lostWrites = 200 // more than a starting API server makes
	s.run(create + "kept")
	restore := s.backUpEtcd()
	s.raiseRevision(t, lostWrites)
	s.run(create + "lost")
	for _, w := range append(slices.Collect(maps.Values(early)), overtaken) {
		s.Eventually(w.services, "3m", "100ms").Should(ContainElement("default/lost"))
	}

	closing.isDown.Store(true)
	late.isDown.Store(true)
	restore()
	s.eventually("kubectl get services -o name").Should(Equal("service/kept\nservice/kubernetes\n"))
	s.eventually(create + "new").Should(ContainSubstring("created"))
	closing.isDown.Store(false)
	release()
	restored := ConsistOf("default/kubernetes", "default/kept", "default/new")
	for path, w := range early {
		s.Eventually(w.services, "3m", "100ms").Should(restored, path)
		s.Eventually(w.needsRestart.Load, "3m", "100ms").Should(BeTrue(), path)
	}

	// The last shell gets through only when the resource version no longer shows the restore.
	s.Eventually(overtaken.isStale.Load, "3m", "100ms").Should(BeTrue())
	s.raiseRevision(t, 2*lostWrites)
	late.isDown.Store(false)
	s.Eventually(overtaken.services, "3m", "100ms").Should(restored)
	s.Eventually(overtaken.isStale.Load, "3m", "100ms").Should(BeFalse())
}

// watchingShell records what the production shell reports to an agent's loop.
type watchingShell struct {
	needsRestart, isStale atomic.Bool
	versions              restart.Versions
	serviceKeys           sync.Map
}

func (s *server) startShell(t *testing.T, kubeconfig string) *watchingShell {
	api, err := shell.Connect(kubeconfig, "towtank-agent", "n1")
	s.Expect(err).NotTo(HaveOccurred())
	t.Cleanup(api.Close)
	w := &watchingShell{}
	queue := shell.NewQueue()
	cluster := shell.NewCluster(queue, api.Kube, api.CRD, api.Recorder, w.handle, klog.Background())
	s.Expect(cluster.WatchAgent(t.Context(), "n1", false)).To(Succeed())
	go queue.Run(t.Context())
	return w
}

func (w *watchingShell) handle(event any) {
	if err := w.versions.Check(event); err != nil {
		w.needsRestart.Store(true)
	}
	switch e := event.(type) {
	case boundary.WatchesEvent:
		w.isStale.Store(e.Stale)
	case boundary.ObjectEvent:
		if e.Kind != boundary.KindService {
			return
		}
		if e.Object == nil {
			w.serviceKeys.Delete(e.Key)
		} else {
			w.serviceKeys.Store(e.Key, true)
		}
	}
}

func (w *watchingShell) services() (keys []any) {
	for key := range w.serviceKeys.Range {
		keys = append(keys, key)
	}
	return keys
}

// raiseRevision makes the given number of writes to etcd.
func (s *server) raiseRevision(t *testing.T, writes int) {
	api, err := shell.Connect(s.kubeconfig, "", "")
	s.Expect(err).NotTo(HaveOccurred())
	defer api.Close()
	namespaces := api.Kube.CoreV1().Namespaces()
	for i := range writes {
		patch := fmt.Appendf(nil, `{"metadata":{"labels":{"write":"%d"}}}`, i)
		_, err := namespaces.Patch(t.Context(), "default", types.MergePatchType, patch, metav1.PatchOptions{})
		s.Expect(err).NotTo(HaveOccurred())
	}
}

// backUpEtcd copies the data of the etcd that startAPIServer has started. The returned function puts the copy back, and
// kills etcd and the API server, which the control plane then restarts.
func (s *server) backUpEtcd() (restore func()) {
	thisProcess := &server{process: &exec.Cmd{Process: &os.Process{Pid: os.Getpid()}}}
	pids := thisProcess.children()
	signal := func(program string, signal syscall.Signal) {
		s.Expect(pids).To(HaveKey(program))
		s.Expect(syscall.Kill(pids[program], signal)).To(Succeed())
	}
	data := filepath.Join(filepath.Dir(s.kubeconfig), "etcd")
	signal("etcd", syscall.SIGSTOP)
	s.run("cp -a " + data + " " + data + ".backup")
	signal("etcd", syscall.SIGCONT)
	return func() {
		signal("etcd", syscall.SIGSTOP)
		s.Expect(os.Rename(data, data+".lost")).To(Succeed())
		s.Expect(os.Rename(data+".backup", data)).To(Succeed())
		signal("kube-apiserver", syscall.SIGKILL)
		signal("etcd", syscall.SIGKILL)
	}
}
