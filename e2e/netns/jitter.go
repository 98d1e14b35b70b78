//go:build linux

package netns

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// jitterVariable names the environment variable with the seed of the jitter. Without it, the timing is not varied.
const jitterVariable = "TOWTANK_JITTER"

const (
	// maxStepDelay is the longest delay before a step.
	maxStepDelay = 200 * time.Millisecond
	// maxPause is the longest pause of a process. It is shorter than the timeout of one probe of the gossip, and a
	// tenth of the time after which a silent node counts as dead.
	maxPause = 60 * time.Millisecond
	// maxPauseInterval is the longest time between two pauses.
	maxPauseInterval = 200 * time.Millisecond
)

// jitter varies the timing of a run, to expose races that are otherwise rare. It delays steps, and pauses one process
// at a time. The seed decides the lengths and the order of the delays, but not what a process is doing when it is
// paused, so a seed makes a failure more likely to recur without guaranteeing it.
//
// A nil jitter does nothing.
type jitter struct {
	log func(format string, args ...any)
	// steps is the source of the delays before steps. Only the scenario's goroutine uses it.
	steps      *rand.Rand
	quit, done chan struct{}

	// mu is held during a pause.
	mu sync.Mutex
	// pauses has a function for each process, by name, which pauses the process for the given time.
	pauses map[string]func(time.Duration)
}

// jitterFromEnvironment starts the jitter that jitterVariable asks for. It returns nil if the variable is not set.
func jitterFromEnvironment(log func(format string, args ...any)) (*jitter, error) {
	text := os.Getenv(jitterVariable)
	if text == "" {
		return nil, nil
	}
	seed, err := strconv.ParseUint(text, 10, 64)
	if err != nil || seed == 0 {
		return nil, fmt.Errorf("%s: found %q, allowed: a whole number from 1", jitterVariable, text)
	}
	j := &jitter{
		log:    log,
		steps:  rand.New(rand.NewPCG(seed, 1)),
		quit:   make(chan struct{}),
		done:   make(chan struct{}),
		pauses: map[string]func(time.Duration){},
	}
	go j.run(rand.New(rand.NewPCG(seed, 2)))
	return j, nil
}

// logUniform returns a duration from shortest to longest. Each order of magnitude is equally likely, because races
// have windows of very different lengths.
func logUniform(r *rand.Rand, shortest, longest time.Duration) time.Duration {
	return time.Duration(float64(shortest) * math.Pow(float64(longest)/float64(shortest), r.Float64()))
}

// delayStep sleeps before half of the steps.
func (j *jitter) delayStep() {
	if j == nil || j.steps.IntN(2) == 0 {
		return
	}
	delay := logUniform(j.steps, time.Millisecond, maxStepDelay)
	j.log("jitter: the next step waits for %s", delay.Round(time.Millisecond))
	time.Sleep(delay)
}

func (j *jitter) run(r *rand.Rand) {
	defer close(j.done)
	for {
		select {
		case <-j.quit:
			return
		case <-time.After(logUniform(r, 10*time.Millisecond, maxPauseInterval)):
			j.pauseOne(r.Uint64(), logUniform(r, 5*time.Millisecond, maxPause))
		}
	}
}

// pauseOne pauses the process that the random number choice selects.
func (j *jitter) pauseOne(choice uint64, length time.Duration) {
	j.mu.Lock()
	defer j.mu.Unlock()
	names := slices.Sorted(maps.Keys(j.pauses))
	if len(names) == 0 {
		return
	}
	name := names[choice%uint64(len(names))]
	j.log("jitter: %s pauses for %s", name, length.Round(time.Millisecond))
	j.pauses[name](length)
}

// add makes the jitter call pause from time to time, instead of an earlier function with the same name.
func (j *jitter) add(name string, pause func(time.Duration)) {
	if j == nil {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.pauses[name] = pause
}

// addProcess makes the jitter pause the process with the given ID from time to time.
func (j *jitter) addProcess(name string, pid int) {
	if j == nil {
		return
	}
	process, err := os.FindProcess(pid) // its signals never reach a later process with the same ID
	if err != nil {
		return
	}
	j.add(name, func(length time.Duration) {
		if process.Signal(syscall.SIGSTOP) == nil {
			time.Sleep(length)
			_ = process.Signal(syscall.SIGCONT) // it may have been killed meanwhile
		}
	})
}

// remove waits for the current pause to end, and makes the jitter leave the named process alone. Call it before a step
// pauses the process, which the jitter would otherwise resume.
func (j *jitter) remove(name string) {
	if j == nil {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	delete(j.pauses, name)
}

// stop ends the pauses.
func (j *jitter) stop() {
	if j != nil {
		close(j.quit)
		<-j.done
	}
}
