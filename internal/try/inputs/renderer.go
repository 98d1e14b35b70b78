package inputs

import (
	"bytes"
	"cmp"
	"encoding/gob"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"

	"towtank/internal/try/plan/untyped"
	"towtank/lib/manifest"
)

// The renderer is a second process, which runs kustomize. Kustomize has no option to stay offline, and any of its
// fields may become a URL through a patch. It reaches the network in two ways: through http.DefaultTransport, and by
// running git from the PATH. The renderer has neither. It can also be stopped when it needs too much memory.

// rendererVariable is the environment variable that makes this program run as the child process for kustomize. Its
// value is the directory to render.
const rendererVariable = "TOWTANK_INTERNAL_KUSTOMIZE"

// These constants limit the heap of the child process that runs kustomize. The limit is baseMemory plus memoryPerByte
// for each byte of input, but at most maxMemory.
const (
	baseMemory    = 128 << 20
	memoryPerByte = 200
	maxMemory     = 2 << 30
)

// renderResult is the output of rendering a kustomization. The child process that runs kustomize sends it to the parent
// process.
type renderResult struct {
	YAML  []byte
	Read  map[string]bool // the files that were read, by their absolute paths
	Error string
	// Mistake is set if kustomize itself would fail with that error.
	Mistake bool
	// Skipped describes the kustomization entries that are missing from YAML. Broken is set if kustomize itself would
	// fail on one of them.
	Skipped []string
	Broken  bool
	// Chart is set if this message is not the result yet, but a request to which the parent must send a chartReply.
	Chart *chartRequest
}

func (r *renderResult) describeSkipped() string {
	return "it is read without " + summarizeNames(r.Skipped)
}

// runRenderer starts a child process that renders the kustomization in dir, and returns the result. Meanwhile, it
// renders any Helm charts that the child requests. dir must be absolute. The child first merges extraFields, which may
// be nil, into the kustomization.
func (s *Set) runRenderer(dir string, extraFields untyped.Fields) (*renderResult, error) {
	command, err := rendererCommand()
	if err != nil {
		return nil, err
	}
	var stderr bytes.Buffer
	command.Env = append(command.Env, rendererVariable+"="+dir)
	command.Stderr = &stderr
	in, errIn := command.StdinPipe() // it is closed if this process dies
	out, errOut := command.StdoutPipe()
	if err := cmp.Or(errIn, errOut, command.Start()); err != nil {
		return nil, err
	}
	r := &renderResult{}
	from := gob.NewDecoder(out)
	to := gob.NewEncoder(in)
	text, _ := json.Marshal(extraFields) // it came from JSON
	_ = to.Encode(text)                  // if the renderer has exited, Decode fails
	for err = from.Decode(r); err == nil && r.Chart != nil; err = from.Decode(r) {
		_ = to.Encode(s.handleChartRequest(r.Chart)) // if the renderer has exited, Decode fails
		r.Chart = nil
	}
	if err != nil {
		_ = in.Close() // ends the renderer
	}
	if err := cmp.Or(command.Wait(), err); err != nil {
		reason, _, _ := strings.Cut(stderr.String(), "\n\n") // without the stack trace
		return nil, fmt.Errorf("kustomize failed: %w: %s", err, strings.TrimSpace(reason))
	}
	if r.Error == "" {
		return r, nil
	}
	if err = errors.New(r.Error); r.Skipped != nil {
		err = fmt.Errorf("without %s: %w", summarizeNames(r.Skipped), err)
	}
	if r.Mistake || r.Broken {
		err = brokenError{err}
	}
	return nil, err
}

// renderer holds the state of the child process that runs kustomize. It serves as kustomize's file system and HTTP
// transport.
type renderer struct {
	read       map[string]bool
	budget     manifest.Budget // counts a file each time that it is read
	inputBytes atomic.Int64    // the total size of the input, with each file counted once
	mu         sync.Mutex      // guards skipped, broken and parent; exit never unlocks it
	skipped    []string
	broken     bool
	// inflated maps the path of a virtual file to the rendered objects of a helmCharts entry.
	inflated map[string][]byte
	// edit is merged into the kustomization in the directory root.
	root    string
	edit    untyped.Fields
	parent  *gob.Encoder
	replies chan chartReply
}

func (r *renderer) run(dir string) {
	os.Clearenv()
	debug.SetGCPercent(100) // watchMemory learns of growth only at a collection
	http.DefaultTransport = r
	jsonpatch.AccumulatedCopySizeLimit = manifest.MaxAliasBytes
	debug.SetMaxStack(baseMemory)
	go r.watchMemory()
	from := gob.NewDecoder(os.Stdin)
	edit := []byte(nil)
	r.root = dir
	if from.Decode(&edit) != nil || json.Unmarshal(edit, &r.edit) != nil {
		os.Exit(1)
	}
	go func() {
		for {
			var reply chartReply
			if from.Decode(&reply) != nil {
				os.Exit(1)
			}
			r.replies <- reply
		}
	}()
	data, isMistake, err := linked.Build(dir, r)
	if err != nil {
		// What was skipped may explain any error but a missing file.
		excused := r.skipped != nil && !errors.Is(err, fs.ErrNotExist)
		r.exit(renderResult{Error: err.Error(), Mistake: isMistake && !excused})
	}
	r.exit(renderResult{YAML: data, Read: r.read})
}

func (r *renderer) exit(result renderResult) {
	r.mu.Lock()
	result.Skipped = r.skipped
	result.Broken = r.broken
	_ = r.parent.Encode(result) // the parent notices a missing answer
	os.Exit(0)
}

func (r *renderer) requestChart(request *chartRequest) chartReply {
	r.mu.Lock()
	_ = r.parent.Encode(renderResult{Chart: request}) // the renderer exits if the parent is gone
	r.mu.Unlock()
	return <-r.replies
}

// abort sends an error to the parent process, and exits the current process. The error is not returned to kustomize,
// because kustomize would try a fallback or reword the message.
func (r *renderer) abort(format string, a ...any) {
	r.exit(renderResult{Error: fmt.Sprintf(format, a...)})
}

func (r *renderer) RoundTrip(request *http.Request) (*http.Response, error) {
	r.abort("it refers to %s, and %s", request.URL.Redacted(), nothingFetched)
	return nil, errors.ErrUnsupported
}

// readLimited reads the file at path. If the file exceeds a limit of package manifest, such as the size limit, it sends
// an error to the parent process and exits. It checks every file, because kustomize parses files of any name.
func (r *renderer) readLimited(path string) ([]byte, error) {
	data, err := manifest.ReadFile(path)
	if errors.Is(err, manifest.ErrTooLarge) {
		r.abort("%v", err)
	}
	if err := r.budget.Spend(data); err != nil {
		r.abort("%s: %v", path, err)
	}
	if err != nil || r.read[path] {
		return data, err
	}
	r.read[path] = true
	r.inputBytes.Add(int64(len(data)))
	for _, p := range manifest.Read(data).Errors {
		if p.Limit {
			r.abort("%s:%d: %s", path, p.Line, p.Text)
		}
	}
	return data, nil
}

// watchMemory polls the heap size, and aborts the process when the heap exceeds the memory limit. This catches growth
// that the limits on files miss, such as from aliases in an inline patch, or from replacements that copy a field into
// itself.
func (r *renderer) watchMemory() {
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	for range time.Tick(10 * time.Millisecond) {
		metrics.Read(live)
		limit := min(baseMemory+memoryPerByte*r.inputBytes.Load(), maxMemory)
		if live[0].Value.Uint64() > uint64(limit) {
			r.abort("rendering needs more than %d MiB of memory, allowed: %d MiB plus %d times the size of the "+
				"files, at most %d MiB", limit>>20, baseMemory>>20, memoryPerByte, maxMemory>>20)
		}
	}
}
