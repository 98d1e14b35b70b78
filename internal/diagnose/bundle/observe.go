package bundle

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/diagnose/observe"
)

// observedCluster implements observe.Cluster for a real cluster.
type observedCluster struct {
	*Source
	// mu guards pods and listedAt. pods starts as Source.agentByNode, and is refreshed because nodes come and go, and
	// an update replaces the agent Pods.
	mu       sync.Mutex
	pods     map[string]*corev1.Pod
	listedAt time.Time
}

// Observed returns an observe.Cluster that reads connection records from the agents of s.
func (s *Source) Observed() observe.Cluster {
	return &observedCluster{Source: s, pods: s.agentByNode, listedAt: time.Now()}
}

func (a *observedCluster) Nodes() []string {
	return slices.Sorted(maps.Keys(a.currentAgents(context.Background())))
}

// currentAgents returns the agent Pods by node name. It lists them again if the last attempt is older than
// connectTimeout, and keeps the previous list if that fails.
func (a *observedCluster) currentAgents(ctx context.Context) map[string]*corev1.Pod {
	a.mu.Lock()
	defer a.mu.Unlock()
	if time.Since(a.listedAt) > connectTimeout {
		ctx, cancel := context.WithTimeout(ctx, connectTimeout)
		defer cancel()
		if pods, err := a.Agents(ctx); err == nil {
			a.pods = pods
		}
		a.listedAt = time.Now()
	}
	return a.pods
}

func (a *observedCluster) Objects(ctx context.Context) ([]byte, error) {
	kinds := slices.DeleteFunc(slices.Clone(networkResources), func(r resource) bool {
		return !slices.Contains([]string{"nodes", "namespaces", "pods", "endpointslices"}, r.name)
	})
	return a.list(ctx, kinds, metav1.ListOptions{}, nil)
}

func (a *observedCluster) Pages(ctx context.Context, node string, q flowrecord.Query, length time.Duration,
	each func(*flowrecord.Page)) error {
	pod := a.currentAgents(ctx)[node]
	err := errNoAgent
	if pod != nil {
		err = a.readPages(ctx, pod, q, length, each)
	}
	switch {
	case err == nil || ctx.Err() != nil:
		return err
	case isExecForbidden(err):
		return fmt.Errorf("%w: %w", observe.ErrForbidden, err)
	case errors.Is(err, context.DeadlineExceeded):
		err = timeoutError{a.NodeTimeout}
	}
	return err
}

func (a *observedCluster) readPages(ctx context.Context, pod *corev1.Pod, q flowrecord.Query, length time.Duration,
	each func(*flowrecord.Page)) error {
	ctx, cancel := context.WithTimeout(ctx, length+a.NodeTimeout)
	defer cancel()
	command := []string{"towtank-agent", "observe", "--json", "--query", q.Encode(), "--for", length.String()}
	r, w := io.Pipe()
	defer r.Close() //nolint:errcheck // it cannot fail
	go func() {
		if length > 0 {
			_ = w.CloseWithError(a.stream(ctx, pod, w, command...))
			return
		}
		out, err := a.Exec(ctx, pod, command...)
		_, _ = w.Write(out) // if the reader has stopped, it already has an error
		_ = w.CloseWithError(err)
	}()
	for pages := json.NewDecoder(r); ; {
		p := &flowrecord.Page{}
		if err := pages.Decode(p); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		each(p)
	}
}

// writeConnectionCounts adds the file flowrecord.BundleFile to the archive. The file has the connection counts that the
// agents on the given nodes have recorded.
func (s *Source) writeConnectionCounts(ctx context.Context, a *archive, b *Bundle, nodes []string) error {
	objects, err := observe.ParseObjects(b.objects)
	if err != nil {
		return a.add(flowrecord.BundleFile, flowrecord.BundleFile, nil, err)
	}
	reader := observe.Reader{Cluster: s.Observed()}
	answers := reader.Query(ctx, nodes, flowrecord.Query{Last: -1, Counts: true})
	data := observe.File(objects, answers, &observe.Filter{}).Encode()
	return a.add(flowrecord.BundleFile, flowrecord.BundleFile, data, ctx.Err())
}
