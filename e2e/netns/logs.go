//go:build linux

package netns

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"towtank/e2e/machine/space"
)

// logsVariable names the environment variable with the directory in which each cluster saves its logs when it is torn
// down. Without it, no logs are saved.
const logsVariable = "TOWTANK_LOGS"

// runLogs collects the logs of one cluster. A nil runLogs does nothing.
type runLogs struct {
	dir string

	mu sync.Mutex
	// timeline has a line for each step, and for each start, end and pause of a process.
	timeline strings.Builder
	// outputs has the standard error of each process, by name, in the order of their starts.
	outputs map[string][]*space.Tail
}

// logsFromEnvironment creates the directory for the logs of the named cluster. It returns nil if logsVariable is not
// set.
func logsFromEnvironment(cluster string) (*runLogs, error) {
	dir := os.Getenv(logsVariable)
	if dir == "" {
		return nil, nil
	}
	l := &runLogs{dir: filepath.Join(dir, cluster), outputs: map[string][]*space.Tail{}}
	if err := os.MkdirAll(l.dir, 0o755); err != nil {
		return nil, fmt.Errorf("%s: %w", logsVariable, err)
	}
	return l, nil
}

// printf adds a line to the timeline, with the time in the format of the processes' own logs.
func (l *runLogs) printf(format string, args ...any) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	fmt.Fprintln(&l.timeline, time.Now().Format("15:04:05.000000"), fmt.Sprintf(format, args...))
}

// flags returns the flags with which an agent or the controller logs each of its decisions, if the logs are saved.
func (l *runLogs) flags() []string {
	if l == nil {
		return nil
	}
	return []string{"-v=2"}
}

func (l *runLogs) addProcess(name string, p *space.Process) {
	if l == nil {
		return
	}
	l.printf("%s starts as process %d", name, p.PID())
	l.mu.Lock()
	defer l.mu.Unlock()
	l.outputs[name] = append(l.outputs[name], p.Log)
}

// save writes the timeline, and the logs of the processes and of the given nodes' switches.
func (l *runLogs) save(nodes []*machine) error {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	files := map[string]string{"timeline": l.timeline.String()}
	for name, outputs := range l.outputs {
		for _, output := range outputs {
			files[name] += output.String()
		}
	}
	for _, m := range nodes {
		if m.ovs == nil {
			continue
		}
		for _, program := range []string{"ovs-vswitchd", "ovsdb-server"} {
			text, _ := os.ReadFile(filepath.Join(m.ovs.Dir(), program+".log")) // a signal may have removed it
			files[m.processName(program)] = string(text)
		}
	}
	var errs []error
	for name, text := range files {
		errs = append(errs, os.WriteFile(filepath.Join(l.dir, name+".log"), []byte(text), 0o644))
	}
	return errors.Join(errs...)
}
