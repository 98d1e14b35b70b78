package bundle

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/tools/remotecommand"

	"towtank/e2e/remote"
	"towtank/internal/ground/plain"
)

// Limits of reading a cluster.
const (
	answerWithin  = 10 * time.Second // for the first request, or there is no cluster
	requestWithin = time.Minute      // for any other
	nodeWithin    = 30 * time.Second // for a command or a log of a node
	pageSize      = 500
	nodesAtOnce   = 8
)

// Source is a real cluster with agents.
type Source struct {
	*remote.Cluster
	// Exec runs a command in an agent's container, and returns what it prints.
	Exec func(ctx context.Context, agent *corev1.Pod, command ...string) ([]byte, error)
	// NodeWithin limits each command and each log of a node.
	NodeWithin time.Duration
	// Progress, if set, is told how many nodes a stage of Write has done. Calls do not overlap.
	Progress func(stage string, done, of int)

	agents map[string]*corev1.Pod
}

// Open finds the agents of a cluster.
func Open(ctx context.Context, c *remote.Cluster) (*Source, error) {
	ctx, cancel := context.WithTimeout(ctx, answerWithin)
	defer cancel()
	s := &Source{Cluster: c, NodeWithin: nodeWithin}
	s.Exec = s.exec
	var err error
	if s.agents, err = c.Agents(ctx); err != nil && !errors.Is(err, remote.ErrNoAgent) && !lacksRights(err) {
		err = fmt.Errorf("no cluster answers: %w", err)
	}
	return s, explained(err)
}

// Nodes returns those that have an agent, sorted.
func (s *Source) Nodes() []string { return slices.Sorted(maps.Keys(s.agents)) }

// namespace returns the namespace that Towtank is installed in. Objects with its labels elsewhere may be a tenant's.
func (s *Source) namespace() string { return s.agents[s.Nodes()[0]].Namespace }

// lacksRights reports whether the API server has refused who asks.
func lacksRights(err error) bool {
	return apierrors.IsForbidden(err) || apierrors.IsUnauthorized(err) || mayNotExec(err)
}

// mayNotExec goes by the text: a kubelet that refuses the API server gives the same status.
func mayNotExec(err error) bool {
	return err != nil && strings.Contains(err.Error(), ` is forbidden: User "`)
}

func explained(err error) error {
	if lacksRights(err) {
		return fmt.Errorf("missing rights: %w", err)
	}
	return err
}

func (s *Source) exec(ctx context.Context, agent *corev1.Pod, command ...string) ([]byte, error) {
	var out lockedBuffer
	err := s.stream(ctx, agent, &out, command...)
	return out.Bytes(), err
}

// stream runs a command in an agent's container, and writes its output as it comes.
func (s *Source) stream(ctx context.Context, agent *corev1.Pod, out io.Writer, command ...string) error {
	how := &corev1.PodExecOptions{Container: "agent", Command: command, Stdout: true, Stderr: true}
	url := s.Kube.CoreV1().RESTClient().Post().Resource("pods").Namespace(agent.Namespace).Name(agent.Name).
		SubResource("exec").VersionedParams(how, scheme.ParameterCodec).URL()
	e, err := remotecommand.NewWebSocketExecutor(s.Config, "GET", url.String())
	if err != nil {
		return err
	}
	var said lockedBuffer
	if err = e.StreamWithContext(ctx, remotecommand.StreamOptions{Stdout: out, Stderr: &said}); ctx.Err() != nil {
		return ctx.Err()
	}
	if text := strings.TrimSpace(string(said.Bytes())); err != nil && text != "" {
		err = errors.New(text)
	}
	return err
}

// lockedBuffer can be read while a stream that has timed out still writes to it.
type lockedBuffer struct {
	mu   sync.Mutex
	data []byte
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.data = append(b.data, p...)
	return len(p), nil
}

// Bytes returns what was written so far.
func (b *lockedBuffer) Bytes() []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clip(b.data)
}

// ask runs a command on a node. If that takes too long, it returns what was printed until then, and a slowError.
func (s *Source) ask(ctx context.Context, node string, command ...string) ([]byte, error) {
	if s.agents[node] == nil {
		return nil, errNoAgent
	}
	ctx, cancel := context.WithTimeout(ctx, s.NodeWithin)
	defer cancel()
	out, err := s.Exec(ctx, s.agents[node], command...)
	if errors.Is(err, context.DeadlineExceeded) {
		return out, slowError{s.NodeWithin}
	}
	return out, err
}

var errNoAgent = errors.New("it has no agent")

// slowError is the error of a command or a log that did not end in time.
type slowError struct{ limit time.Duration }

func (e slowError) Error() string { return fmt.Sprintf("the node has not answered within %s", e.limit) }

// snapshot reads a node.
func (s *Source) snapshot(ctx context.Context, node string) ([]byte, error) {
	data, err := s.ask(ctx, node, "towtank-agent", "node", "--json")
	switch {
	case err != nil && strings.Contains(err.Error(), "unknown flag: --json"):
		err = errors.New("its agent is of release 0.1, which cannot tell what is on a node")
	case err == nil && !json.Valid(data):
		err = errors.New("the answer of its agent is cut off")
	}
	return data, err
}

func notRead(what string, err error) string {
	return plain.Line(what + " was not read: " + err.Error())
}

// list returns the redacted objects of some resources as a List, one a line. A resource that is not served has none.
func (s *Source) list(ctx context.Context, kinds []resource, o metav1.ListOptions,
	wanted func(*unstructured.Unstructured) bool) ([]byte, error) {
	var items [][]byte
	for _, r := range kinds {
		o.Limit = pageSize
		o.Continue = ""
		for versions := r.versions; len(versions) > 0; {
			within, cancel := context.WithTimeout(ctx, requestWithin)
			page, err := s.Dynamic.Resource(r.at(versions[0])).List(within, o)
			cancel()
			if apierrors.IsNotFound(err) {
				versions = versions[1:]
				continue
			} else if err != nil {
				return nil, explained(err)
			}
			for i := range page.Items {
				if item := &page.Items[i]; wanted == nil || wanted(item) {
					items = append(items, redacted(item))
				}
			}
			o.Continue = page.GetContinue()
			if o.Continue == "" {
				break
			}
		}
	}
	return asList(items), nil
}

func asList(items [][]byte) []byte {
	return fmt.Appendf(nil, "{\"apiVersion\":\"v1\",\"kind\":\"List\",\"items\":[\n%s\n]}\n",
		bytes.Join(items, []byte(",\n")))
}

// Read returns the objects of the cluster, as a bundle without nodes.
func (s *Source) Read(ctx context.Context) (*Bundle, error) {
	objects, err := s.list(ctx, networkKinds, metav1.ListOptions{}, nil)
	if err != nil {
		return nil, err
	}
	b := &Bundle{Name: s.Config.Host, objects: objects, nodes: map[string][]byte{}}
	ctx, cancel := context.WithTimeout(ctx, requestWithin)
	defer cancel()
	// They are needed only if no node can be read, and Plan tells if they are missing then.
	m, err := s.Kube.CoreV1().ConfigMaps(s.namespace()).Get(ctx, configMap, metav1.GetOptions{})
	if err == nil {
		b.settings = []byte(m.Data[settingsFile])
	}
	return b, nil
}

// ReadNodes adds nodes to a bundle. One that cannot be read is a problem of the bundle; only missing rights are an
// error.
func (s *Source) ReadNodes(ctx context.Context, b *Bundle, nodes []string) error {
	var mu sync.Mutex
	return each(nodes, func(node string) error {
		data, err := s.snapshot(ctx, node)
		mu.Lock()
		defer mu.Unlock()
		switch {
		case mayNotExec(err):
			return explained(err)
		case err != nil:
			b.problems = append(b.problems, notRead("Node "+node, err))
		default:
			b.nodes[node] = data
		}
		return nil
	})
}

// each does something for a few nodes at a time, until it fails for one.
func each(nodes []string, do func(node string) error) error {
	var first atomic.Pointer[error]
	var all sync.WaitGroup
	turns := make(chan struct{}, nodesAtOnce)
	for _, node := range nodes {
		turns <- struct{}{}
		all.Go(func() {
			defer func() { <-turns }()
			if first.Load() != nil {
				return
			}
			if err := do(node); err != nil {
				first.CompareAndSwap(nil, &err)
			}
		})
	}
	all.Wait()
	if first.Load() != nil {
		return *first.Load()
	}
	return nil
}
