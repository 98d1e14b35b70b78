package shell_test

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/shell"
)

// A status socket serves requests even if an earlier process left the socket file behind. If no server listens, the
// error names the socket.
func TestAsk(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "agent.sock")
	h := http.NewServeMux()
	h.HandleFunc("GET /status", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte(`{"node":"n1"}`))
	})
	h.HandleFunc("GET /store", func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "busy", http.StatusServiceUnavailable)
	})
	for range 2 {
		end, err := shell.ServeLocal(socket, h)
		if err != nil {
			t.Fatal(err)
		}
		var r shell.Report
		if err := shell.Ask(t.Context(), socket, "/status", &r); err != nil || r.Node != "n1" {
			t.Errorf("asked: %+v, %v", r, err)
		}
		if err := shell.Ask(t.Context(), socket, "/store", &r); err == nil || !strings.Contains(err.Error(), "busy") {
			t.Errorf("asked who is busy: %v", err)
		}
		defer func() { _ = end() }()
	}
	err := shell.Ask(t.Context(), socket+"2", "/status", nil)
	if err == nil || !strings.Contains(err.Error(), "agent.sock2") {
		t.Errorf("asked nobody: %v", err)
	}
}

// Only the owner may use the agent's sockets, even if a Pod has mounted their directory.
func TestSocketIsOwnerOnly(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "agent.sock")
	end, err := shell.ServeLocal(socket, http.NotFoundHandler())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = end() }()
	info, err := os.Stat(socket)
	if err != nil {
		t.Fatal(err)
	}
	if got := info.Mode().Perm(); got != 0o600 {
		t.Errorf("want 0600, got %o", got)
	}
}

// A hung loop fails its liveness probe, instead of blocking it.
func TestProbeOfHangingLoop(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	i := &shell.Inspector{Queue: shell.NewQueue()} // the queue is never run
	if _, err := i.Unready(ctx); err == nil {
		t.Error("a loop that does not run is alive")
	}
}

// If Serve cannot listen on the address, it returns an error and closes the socket that it has already opened.
func TestServeFails(t *testing.T) {
	i := &shell.Inspector{Queue: shell.NewQueue()}
	socket := filepath.Join(t.TempDir(), "agent.sock")
	_, err := i.Serve(socket, "127.0.0.1:no-port", shell.AgentMetrics)
	if err == nil || !strings.Contains(err.Error(), "metrics") {
		t.Errorf("a port that is none: %v", err)
	}
	if err := shell.Ask(t.Context(), socket, "/status", nil); err == nil {
		t.Error("the socket is still answered on")
	}
}

// failingCluster fails every UpdateStatus.
type failingCluster struct{ boundary.Cluster }

func (failingCluster) UpdateStatus(_ runtime.Object, done func(runtime.Object, error)) {
	done(nil, errors.New("no"))
}

// The journal numbers the writes, keeps the most recent ones, and reports when older ones were discarded.
func TestJournal(t *testing.T) {
	j := shell.NewJournal(func(unit string) []string { return []string{"egress/" + unit} })
	egress := &v1beta1.Egress{}
	egress.Name = "e"
	j.Cluster(failingCluster{}).UpdateStatus(egress, func(_ runtime.Object, err error) {
		if err == nil {
			t.Error("the answer got lost")
		}
	})
	writes, complete := j.After(0)
	if len(writes) != 1 || !complete || writes[0].Class != shell.ClassAPIStatus ||
		writes[0].Units[0] != "Egress//e" || writes[0].About[0] != "egress/Egress//e" {
		t.Errorf("writes: %+v, %v", writes, complete)
	}
	if n := j.Writes(); n["api"] != 1 || n["switch"] != 0 {
		t.Errorf("counts: %v", n)
	}
	for range 30_000 {
		j.Cluster(failingCluster{}).UpdateStatus(egress, func(runtime.Object, error) {})
	}
	writes, complete = j.After(1)
	if complete || len(writes) < 10_000 || writes[len(writes)-1].Number != 30_001 {
		t.Errorf("after 30,000: %d writes, complete %v", len(writes), complete)
	}
	writes, complete = j.After(30_000)
	if !complete || len(writes) != 1 {
		t.Errorf("the last: %+v, %v", writes, complete)
	}
	writes, complete = j.After(50_000)
	if !complete || len(writes) != 0 {
		t.Errorf("those to come: %+v, %v", writes, complete)
	}
}
