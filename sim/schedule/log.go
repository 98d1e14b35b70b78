package schedule

import (
	"crypto/sha256"
	"encoding/hex"
	"hash"
	"io"
	"strconv"
	"time"
)

// Log is the event log of a simulation run: its events, the agents' operations, and the results of probes, in order. It
// keeps only a hash of its lines. The same seed gives the same hash on every machine.
type Log struct {
	start time.Time
	h     hash.Hash
	buf   []byte
	out   io.Writer // nil: the text is not kept
	lines int
}

// NewLog returns an empty log, whose timestamps count from start. If out is not nil, every line is also written to it.
func NewLog(start time.Time, out io.Writer) *Log {
	return &Log{start: start, h: sha256.New(), out: out}
}

// Add appends a line with the time, the kind of entry, its originator, and its text. The text is textParts,
// concatenated without spaces.
func (l *Log) Add(now time.Time, kind, originator string, textParts ...string) {
	l.format(now, kind, originator, textParts...)
	_, _ = l.h.Write(l.buf) // a hash does not fail
	l.print()
}

// AddStep is like Add for a step of a scenario. The step's position, such as its line number, does not affect the hash,
// because a comment or an option without an effect changes it too.
func (l *Log) AddStep(now time.Time, position, text string) {
	l.format(now, "step", "", text)
	_, _ = l.h.Write(l.buf) // a hash does not fail
	l.format(now, "step", position, text)
	l.print()
}

func (l *Log) format(now time.Time, kind, originator string, textParts ...string) {
	l.buf = append(strconv.AppendInt(l.buf[:0], now.Sub(l.start).Nanoseconds(), 10), ' ')
	l.buf = append(append(append(append(l.buf, kind...), ' '), originator...), ' ')
	for _, part := range textParts {
		l.buf = append(l.buf, part...)
	}
	l.buf = append(l.buf, '\n')
}

func (l *Log) print() {
	l.lines++
	if l.out != nil {
		_, _ = l.out.Write(l.buf) // a log that cannot be written must not stop the run
	}
}

// Hash returns a hash of all lines so far, as 16 hexadecimal digits.
func (l *Log) Hash() string { return hex.EncodeToString(l.h.Sum(nil))[:16] }
