package lang

import (
	"bytes"
	"strings"

	"towtank/lib/manifest"
)

// maxBytes limits the size of a scenario after its loops are unrolled. It applies separately to the text of the
// commands, and to the objects that they apply.
const maxBytes = 256 << 20

// endpointBytes is the approximate size of one endpoint in an EndpointSlice.
const endpointBytes = 100

// longestValue returns the length of the longest value of a loop's variable.
func (l *Loop) longestValue() (n int) {
	for k := range l.size() {
		n = max(n, len(l.value(k)))
	}
	return n
}

// commandBytes returns an upper bound on the bytes of text that the loops in the given lines unroll to. It does not
// unroll the loops. If the bound exceeds maxBytes, it records an error and returns 0. maxValueLen is the length of the
// longest value of any enclosing loop's variable.
func (e *expander) commandBytes(lines []Line, maxValueLen int, inLoop bool) (n int64) {
	for i := range lines {
		l := &lines[i]
		if l.Step != nil && inLoop {
			text := l.Step.String()
			n += int64(len(text)) + int64(strings.Count(text, "$"))*int64(maxValueLen)
		} else if l.Loop != nil {
			n += int64(l.Loop.size()) * e.commandBytes(l.Loop.Body, max(maxValueLen, l.Loop.longestValue()), true)
		}
		if n > maxBytes {
			e.errors.add(e.file.Name, l.Number, "with this line the commands have %d MiB when loops are unrolled, "+
				"allowed: %d MiB", n>>20, maxBytes>>20)
			return 0
		}
	}
	return n
}

// fileSize caches the measures of a manifest: its length, its number of $ signs, and the bytes that its YAML aliases
// add.
type fileSize struct{ bytes, variables, aliased int64 }

// appliesTooMuch reports whether the steps apply more than maxBytes of objects in total. If so, it records an error for
// the step that exceeds the limit.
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

// appliedBytes estimates the size of the named manifest when the given step applies it. The estimate includes
// substituted loop variables and expanded YAML aliases. The map sizes caches the measurements by file name.
func (c *checker) appliedBytes(in *Instance, name string, sizes map[string]*fileSize) int64 {
	var data []byte
	size := sizes[name]
	if size == nil {
		var ok bool
		data, ok = c.file.Manifest(name)
		if !ok && c.readExternal != nil {
			data, _ = c.readExternal(name) // nameVisitor.file reports any error
		}
		size = &fileSize{bytes: int64(len(data)), variables: int64(bytes.Count(data, []byte("$")))}
		sizes[name] = size
	}
	longest := 0
	for _, v := range in.Iter {
		longest = max(longest, len(v.Value))
	}
	n := size.bytes + size.variables*int64(longest)
	if n <= maxBytes && bytes.ContainsRune(data, '&') { // data is nil if the size was cached
		size.aliased = int64(manifest.Aliased([]byte(substitute(string(data), in.Iter))))
	}
	return n + size.aliased
}
