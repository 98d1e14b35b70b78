package bundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"towtank/agent/apis/kubernetes"
	"towtank/internal/remote"
)

// The command for a node's snapshot times out, and so does the command for its store, after one line. The bundle must
// still have the node's other files, and the partial output.
func TestSlowNodeKeepsItsOtherFiles(t *testing.T) {
	g := NewWithT(t)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch r.URL.Path {
		case "/api/v1/namespaces/kube-system/pods":
			fmt.Fprint(w, `{"apiVersion": "v1", "kind": "PodList", "items": [{"spec": {"nodeName": "n1"},
				"metadata": {"name": "agent-1", "namespace": "kube-system"},
				"status": {"containerStatuses": [{"name": "agent"}, {"name": "ovs"}]}}]}`)
		case "/api/v1/namespaces/kube-system/pods/agent-1/log":
			if r.FormValue("container") == "ovs" {
				w.Header().Set("Content-Length", "1000") // the stream breaks off
			}
			fmt.Fprint(w, "a line of the log")
		default:
			http.NotFound(w, r)
		}
	}))
	defer server.Close()
	c := &remote.Cluster{Config: &rest.Config{Host: server.URL, QPS: -1}}
	var err error
	c.Kube, err = kubernetes.NewForConfig(c.Config)
	g.Expect(err).NotTo(HaveOccurred())
	c.Dynamic = dynamic.NewForConfigOrDie(c.Config)

	var progress []string
	s := &Source{Cluster: c, NodeTimeout: time.Minute}
	s.agentByNode = map[string]*corev1.Pod{"n1": {ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system"}}}
	s.Progress = func(stage string, done, of int) { progress = append(progress, fmt.Sprint(stage, done, of)) }
	s.Exec = func(_ context.Context, _ *corev1.Pod, command ...string) ([]byte, error) {
		switch command[1] {
		case "node":
			return []byte("{"), context.DeadlineExceeded
		case "store":
			return []byte("the first line"), context.DeadlineExceeded
		}
		return []byte("all of it"), nil
	}
	var out bytes.Buffer
	problems, err := s.Write(t.Context(), &out, s.Nodes(), time.Unix(1, 0))
	g.Expect(err).NotTo(HaveOccurred())

	files := filesOf(t, &out)
	g.Expect(files).To(And(
		HaveKeyWithValue("nodes/n1/status.txt", "all of it"), HaveKeyWithValue("nodes/n1/host.txt", "all of it"),
		HaveKeyWithValue("nodes/n1/store.txt", "the first line"), Not(HaveKey("nodes/n1/node.json")),
		HaveKeyWithValue("logs/agent-1/agent.log", "a line of the log"),
		HaveKeyWithValue("logs/agent-1/ovs.log", "a line of the log")))
	g.Expect(problems).To(ConsistOf("Node n1 was not read: the node has not answered within 1m0s",
		HavePrefix("The end of logs/agent-1/ovs.log was not read: "),
		"The end of nodes/n1/store.txt was not read: the node has not answered within 1m0s"))
	g.Expect(progress).To(Equal([]string{"flows0 1", "flows1 1", "status0 1", "status1 1", "logs0 1", "logs1 1"}))
}

func filesOf(t *testing.T, packed io.Reader) map[string]string {
	g := NewWithT(t)
	files := map[string]string{}
	unpacked, err := gzip.NewReader(packed)
	g.Expect(err).NotTo(HaveOccurred())
	for r := tar.NewReader(unpacked); ; {
		h, err := r.Next()
		if err != nil {
			g.Expect(err).To(MatchError(io.EOF))
			return files
		}
		data, err := io.ReadAll(r)
		g.Expect(err).NotTo(HaveOccurred())
		files[strings.TrimPrefix(h.Name, archiveRoot+"/")] = string(data)
	}
}
