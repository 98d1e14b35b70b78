package manifest

import (
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"os"

	"go.yaml.in/yaml/v3"
)

// Limits on the input. For comparison, a JSON dump of 5,000 Pods has about 100 MB, and the schemas of custom resources
// are nested about 50 levels deep.
const (
	MaxBytes      = 128 << 20
	MaxAliasBytes = 16 << 20 // the total expanded size of the YAML aliases in one file
	MaxDepth      = 200
	maxErrors     = 20 // Read stops after this many errors in a file
)

// ErrTooLarge is returned for input that is larger than MaxBytes.
var ErrTooLarge = fmt.Errorf("found more than %d MiB, allowed: %[1]d MiB of input", MaxBytes>>20)

// Budget limits the combined size of several input files, and of their expanded YAML aliases. The zero value is ready
// to use.
type Budget struct{ size, aliased int }

// maxAllAliasBytes limits the expanded size of the YAML aliases in all files of a Budget.
const maxAllAliasBytes = 2 * MaxAliasBytes

// Spend counts one input file against the budget. It adds the file's size, and the expanded size of the file's YAML
// aliases, to the two totals. It returns an error if a total exceeds its limit.
func (b *Budget) Spend(data []byte) error {
	b.size += len(data)
	if b.size > MaxBytes {
		return ErrTooLarge
	}
	return b.SpendAliases(data)
}

// SpendAliases is like Spend, but counts only the expanded size of the file's YAML aliases.
func (b *Budget) SpendAliases(data []byte) error {
	b.aliased += Aliased(data)
	if b.aliased > maxAllAliasBytes {
		return fmt.Errorf("with this file, aliases stand for more than %d MiB, allowed: %[1]d MiB in all files",
			maxAllAliasBytes>>20)
	}
	return nil
}

// All is like io.ReadAll, but returns ErrTooLarge if r has more than MaxBytes.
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

// ReadFile is like os.ReadFile, but fails if the file is larger than MaxBytes.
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

const tooDeepFormat = "found values nested more than %d deep, allowed: %[1]d"

// exceedsDepth reports whether the JSON in data is nested deeper than MaxDepth. If so, it records an error for the
// document d.
func (f *File) exceedsDepth(d *document, data []byte) bool {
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
				f.failLimit(d, countLines(d.text[:contentOffset(d.text)])+1, tooDeepFormat, MaxDepth)
				return true
			}
		}
	}
	return false
}

// exceedsAliasLimit adds the expanded size of the YAML aliases in the document d to the file's total, without expanding
// them. If the total exceeds MaxAliasBytes, it records an error and returns true. It also records an error and returns
// true if the document seems to have aliases but is not valid YAML.
func (f *File) exceedsAliasLimit(d *document) bool {
	if !beginsWord(d.text, '&') || !beginsWord(d.text, '*') {
		return false
	}
	if d.tree() == nil {
		f.addYAMLError(d, d.parseErr)
		return true
	}
	const valueOverhead = 16 // the minimum cost of a value, in bytes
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
		f.failLimit(d, line, "found aliases that stand for more than %d MiB, allowed: %[1]d MiB in a file",
			MaxAliasBytes>>20)
	}
	return line > 0
}

// Aliased returns the total size, in bytes, that the YAML aliases in a file would have when expanded. It does not
// expand them. It returns 0 if the size exceeds MaxAliasBytes, because Read rejects such a file anyway.
func Aliased(data []byte) int {
	f := &File{}
	if bytes.IndexByte(data, '&') < 0 {
		return 0
	}
	for _, d := range splitDocuments(Text(data)) {
		f.exceedsAliasLimit(d)
		if f.aliased > MaxAliasBytes {
			return 0
		}
	}
	return f.aliased
}

// beginsWord reports whether text has a word that starts with the given character. It is a cheap test for a possible
// YAML anchor ('&') or alias ('*').
func beginsWord(text []byte, sign byte) bool {
	alphanumeric := func(c byte) bool { return (c >= '0' && c <= '9') || (c|' ' >= 'a' && c|' ' <= 'z') }
	for at := 0; ; at++ {
		i := bytes.IndexByte(text[at:], sign)
		at += i
		if i < 0 || at+1 == len(text) {
			return false
		}
		next := text[at+1]
		beforeName := alphanumeric(next) || next == '_' || next == '-'
		afterWord := at > 0 && alphanumeric(text[at-1])
		if beforeName && !afterWord {
			return true
		}
	}
}
