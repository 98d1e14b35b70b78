package reader

import (
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"os"

	"go.yaml.in/yaml/v3"
)

// Limits of what is read. A dump of 5,000 Pods has about 100 MB in JSON; the schemas of custom resources are nested
// some 50 deep.
const (
	MaxBytes      = 128 << 20
	MaxAliasBytes = 16 << 20 // what the aliases of a file stand for, in all
	MaxDepth      = 200
	maxErrors     = 20 // the rest of a file is not read after so many
)

// ErrTooLarge is the error of input beyond MaxBytes.
var ErrTooLarge = fmt.Errorf("found more than %d MiB, allowed: %[1]d MiB of input", MaxBytes>>20)

// Budget applies the limits to all files of an input together.
type Budget struct{ size, aliased int }

// maxAllAliasBytes is what the aliases of all files may stand for.
const maxAllAliasBytes = 2 * MaxAliasBytes

// Spend counts a file, and returns an error if the input is too large with it.
func (b *Budget) Spend(data []byte) error {
	b.size += len(data)
	if b.size > MaxBytes {
		return ErrTooLarge
	}
	return b.SpendAliases(data)
}

// SpendAliases is Spend for the aliases of a file alone.
func (b *Budget) SpendAliases(data []byte) error {
	b.aliased += Aliased(data)
	if b.aliased > maxAllAliasBytes {
		return fmt.Errorf("with this file, aliases stand for more than %d MiB, allowed: %[1]d MiB in all files",
			maxAllAliasBytes>>20)
	}
	return nil
}

// All reads to the end, or until it is too much.
func All(r io.Reader) ([]byte, error) {
	if f, ok := r.(fs.File); ok {
		if info, err := f.Stat(); err == nil && info.Size() > MaxBytes {
			return nil, ErrTooLarge
		}
	}
	data, err := io.ReadAll(io.LimitReader(r, MaxBytes+1))
	if len(data) > MaxBytes {
		return nil, ErrTooLarge
	}
	return data, err
}

// ReadFile is os.ReadFile within the limit.
func ReadFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := All(f)
	if err == ErrTooLarge {
		err = fmt.Errorf("%s: %w", path, err)
	}
	return data, err
}

const tooDeep = "found values nested more than %d deep, allowed: %[1]d"

// tooDeep refuses JSON that is nested beyond the limit.
func (f *File) tooDeep(d *document, data []byte) bool {
	depth := 0
	quoted := false
	for i := 0; i < len(data); i++ {
		switch c := data[i]; {
		case c == '"':
			quoted = !quoted
		case quoted && c == '\\':
			i++
		case quoted:
		case c == '}', c == ']':
			depth--
		case c == '{', c == '[':
			depth++
			if depth > MaxDepth {
				f.beyond(d, lines(d.text[:content(d.text)])+1, tooDeep, MaxDepth)
				return true
			}
		}
	}
	return false
}

// tooManyAliases refuses a document whose aliases stand for too much, before they are replaced.
func (f *File) tooManyAliases(d *document) bool {
	if !beginsWord(d.text, '&') || !beginsWord(d.text, '*') {
		return false
	}
	if d.tree() == nil {
		f.notYAML(d, d.rest)
		return true
	}
	const valueOverhead = 16 // what a value costs, however short it is
	sizes := map[*yaml.Node]int{}
	line := 0
	var size func(n *yaml.Node) int
	size = func(n *yaml.Node) int {
		if line > 0 {
			return 0
		}
		if n.Kind == yaml.AliasNode {
			f.aliased += sizes[n.Alias]
			if f.aliased > MaxAliasBytes {
				line = n.Line
			}
			return sizes[n.Alias]
		}
		sum := valueOverhead + len(n.Value)
		for _, c := range n.Content {
			sum += size(c)
		}
		if n.Anchor != "" {
			sizes[n] = sum
		}
		return sum
	}
	size(d.root)
	if line > 0 {
		f.beyond(d, line, "found aliases that stand for more than %d MiB, allowed: %[1]d MiB in a file",
			MaxAliasBytes>>20)
	}
	return line > 0
}

// Aliased returns how many bytes the aliases of a file stand for, without expanding them. It returns 0 for a file that
// Read refuses because of its aliases.
func Aliased(data []byte) int {
	f := &File{}
	if bytes.IndexByte(data, '&') < 0 {
		return 0
	}
	for _, d := range split(Text(data)) {
		f.tooManyAliases(d)
		if f.aliased > MaxAliasBytes {
			return 0
		}
	}
	return f.aliased
}

// beginsWord reports whether an anchor or an alias may begin with this sign somewhere in a text.
func beginsWord(text []byte, sign byte) bool {
	alphanumeric := func(c byte) bool { return (c >= '0' && c <= '9') || (c|' ' >= 'a' && c|' ' <= 'z') }
	for at := 0; ; at++ {
		i := bytes.IndexByte(text[at:], sign)
		at += i
		if i < 0 || at+1 == len(text) {
			return false
		}
		if c := text[at+1]; (alphanumeric(c) || c == '_' || c == '-') && (at == 0 || !alphanumeric(text[at-1])) {
			return true
		}
	}
}
