package manifest

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// document is one YAML document of a file, or one value of a JSON stream.
type document struct {
	number int // from 1
	line   int // the number of lines in the file before the document
	text   []byte

	parsed   bool
	root     *yaml.Node
	parseErr error // the error from parsing root, or the text after it
}

// tree returns the document's YAML syntax tree, which has the line of each value, or nil if the document is not valid
// YAML. It parses on first use, because ordinary input does not need the tree.
func (d *document) tree() *yaml.Node {
	if d.parsed {
		return d.root
	}
	d.parsed = true
	var first, second yaml.Node
	stream := yaml.NewDecoder(bytes.NewReader(d.text))
	d.parseErr = stream.Decode(&first)
	if d.parseErr != nil || len(first.Content) == 0 {
		return nil
	}
	d.root = first.Content[0]
	if err := stream.Decode(&second); !errors.Is(err, io.EOF) {
		d.parseErr = err
	}
	return d.root
}

// MissingSeparators returns a warning for each place in data where two objects lack the line --- between them.
func MissingSeparators(data []byte) (warnings []Problem) {
	// Parsing is slow, so first look for a document with two such lines.
	hasTwoKinds := func(document []byte) bool {
		return bytes.Count(append([]byte("\n"), document...), []byte("\nkind:")) > 1
	}
	if !slices.ContainsFunc(bytes.Split(data, []byte("\n---")), hasTwoKinds) {
		return nil
	}
	return slices.DeleteFunc(Read(data).Warnings, func(p Problem) bool { return !p.isMissingSeparator })
}

// warnDuplicateKeys adds a warning for each duplicate key in the YAML mappings at or below n.
func (f *File) warnDuplicateKeys(d *document, n *yaml.Node) {
	if n == nil {
		return
	}
	seen := map[string]bool{}
	for i, c := range n.Content {
		if n.Kind == yaml.MappingNode && i%2 == 0 {
			switch {
			case !seen[c.Value] || c.Value == "<<":
			case n == d.root && c.Value == "kind":
				f.warn(d, c.Line, duplicateKeyFormat+", and an object is lost: is a line --- missing?", c.Value)
				f.Warnings[len(f.Warnings)-1].isMissingSeparator = true
			default:
				f.warn(d, c.Line, duplicateKeyFormat, c.Value)
			}
			seen[c.Value] = true
		}
		f.warnDuplicateKeys(d, c)
	}
}

// Of returns an Object for JSON data that does not come from a file.
func Of(data []byte) Object { return Object{JSON: data, doc: &document{text: data}} }

// Find returns the line number, in the manifest file, of the object's field with the given path, such as
// spec.ports[0].name. For a scalar field, it also returns the value as written. If the field is missing, the line is
// that of the field's nearest existing parent.
func (o Object) Find(path string) (line int, value string) {
	n := o.doc.tree()
	if n == nil {
		return o.doc.line + 1, ""
	}
	line = n.Line
	parts := PathParts(o.item + "." + path)
	for len(parts) > 0 {
		if n.Kind == yaml.AliasNode {
			n = n.Alias
		}
		var key, next *yaml.Node
		taken := 1
		if i, err := strconv.Atoi(parts[0]); err == nil && n.Kind == yaml.SequenceNode && i >= 0 && i < len(n.Content) {
			key = n.Content[i]
			next = n.Content[i]
		}
		whole := strings.Join(parts, ".") // a key with dots
		for i := 0; n.Kind == yaml.MappingNode && i+1 < len(n.Content); i += 2 {
			if k := n.Content[i]; k.Value == whole {
				key = k
				next = n.Content[i+1]
				taken = len(parts)
			} else if k.Value == parts[0] && taken == 1 {
				key = k
				next = n.Content[i+1]
			}
		}
		if next == nil {
			return o.doc.line + line, ""
		}
		n = next
		line = key.Line
		parts = parts[taken:]
	}
	if n.Kind == yaml.ScalarNode {
		value = n.Value
	}
	return o.doc.line + line, value
}

// PathParts splits a field path such as spec.ports[0].name into "spec", "ports", "0" and "name".
func PathParts(path string) []string {
	return strings.FieldsFunc(path, func(r rune) bool { return r == '.' || r == '[' || r == ']' })
}
