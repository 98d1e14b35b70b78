package lang

import (
	"bytes"
	"strings"

	"towtank/internal/ground/reader"
)

// maxBytes limits the text that a scenario stands for when its loops are unrolled: once for its commands, and once for
// the objects that they apply.
const maxBytes = 256 << 20

// endpointBytes is about what one endpoint takes in an EndpointSlice.
const endpointBytes = 100

// longestValue returns the length of the longest value of a loop's variable.
func (l *Loop) longestValue() (n int) {
	for k := range l.size() {
		n = max(n, len(l.value(k)))
	}
	return n
}

// commandBytes returns at least the size of the lines' loops when they are unrolled. It reports too much before the
// text is made. Longest is the length of the longest value that a variable can have.
func (e *expander) commandBytes(lines []Line, longest int, inLoop bool) (n int64) {
	for i := range lines {
		l := &lines[i]
		if l.Step != nil && inLoop {
			text := l.Step.String()
			n += int64(len(text)) + int64(strings.Count(text, "$"))*int64(longest)
		} else if l.Loop != nil {
			n += int64(l.Loop.size()) * e.commandBytes(l.Loop.Body, max(longest, l.Loop.longestValue()), true)
		}
		if n > maxBytes {
			e.errors.add(e.file.Name, l.Number, "with this line the commands have %d MiB when loops are unrolled, "+
				"allowed: %d MiB", n>>20, maxBytes>>20)
			return 0
		}
	}
	return n
}

// fileSize is what decides the size of a file that is applied.
type fileSize struct{ bytes, variables, aliased int64 }

// appliesTooMuch reports the step with which the scenario applies more than maxBytes.
func (c *checker) appliesTooMuch(instances []Instance) bool {
	sizes := map[string]*fileSize{}
	total := int64(0)
	for i := range instances {
		in := &instances[i]
		name := ""
		switch s := in.Step.(type) {
		case Apply:
			name = s.File
		case Delete:
			name = s.File
		case CNI:
			name = s.Conf
		case Endpoints:
			total += int64(s.Count) * endpointBytes
		}
		if name != "" {
			total += c.appliedBytes(in, name, sizes)
		}
		if total > maxBytes {
			(&nameVisitor{c: c, in: in}).failf("with this step the scenario applies %d MiB of objects, allowed: %d MiB",
				(total+1<<20-1)>>20, maxBytes>>20)
			return true
		}
	}
	return false
}

// appliedBytes returns at least the size of a file with the variables of a step filled in, and its aliases expanded.
func (c *checker) appliedBytes(in *Instance, name string, sizes map[string]*fileSize) int64 {
	var data []byte
	size := sizes[name]
	if size == nil {
		var ok bool
		data, ok = c.file.Manifest(name)
		if !ok && c.readExternal != nil {
			data, _ = c.readExternal(name) // the check of names reports an error
		}
		size = &fileSize{bytes: int64(len(data)), variables: int64(bytes.Count(data, []byte("$")))}
		sizes[name] = size
	}
	longest := 0
	for _, v := range in.Iter {
		longest = max(longest, len(v.Value))
	}
	n := size.bytes + size.variables*int64(longest)
	if n <= maxBytes && bytes.ContainsRune(data, '&') { // only the first time
		size.aliased = int64(reader.Aliased([]byte(substitute(string(data), in.Iter))))
	}
	return n + size.aliased
}
