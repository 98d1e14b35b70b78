package manifest

import (
	"bytes"
	"io"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

const byteOrderMark = "\ufeff"

// NewTextReader returns a reader that converts r to UTF-8 without a byte order mark. As in kubectl, the text is UTF-8
// unless such a mark says that it is UTF-16, and invalid bytes become U+FFFD.
func NewTextReader(r io.Reader) io.Reader { return transform.NewReader(r, newDecoder()) }

func newDecoder() transform.Transformer {
	return transform.Chain(unicode.BOMOverride(transform.Nop), unicode.UTF8.NewDecoder())
}

// Text decodes the content of a file as NewTextReader does, and converts its line endings to "\n".
func Text(data []byte) []byte {
	data, _, _ = transform.Bytes(newDecoder(), data) // The decoders replace what they cannot decode.
	// Concatenated files have a byte order mark at the start of each part.
	for _, r := range [][2]string{{"\r\n", "\n"}, {"\r", "\n"}, {"\n" + byteOrderMark, "\n"}} {
		if bytes.Contains(data, []byte(r[0])) {
			data = bytes.ReplaceAll(data, []byte(r[0]), []byte(r[1]))
		}
	}
	return data
}

// splitDocuments splits text into documents at the YAML markers "---" and "...". It omits empty documents, and the
// container logs that kubectl cluster-info dump prints between the objects.
func splitDocuments(text []byte) []*document {
	var out []*document
	number := 1
	line := 0
	at := 0
	begin := 0
	beginLine := 0
	inLogs := false
	end := func(next, nextLine int) {
		if !inLogs && contentOffset(text[begin:at]) >= 0 {
			out = append(out, &document{number: number, line: beginLine, text: text[begin:at]})
		}
		if at > 0 && !inLogs {
			number++
		}
		begin = next
		beginLine = nextLine
	}
	for l := range bytes.Lines(text) {
		switch {
		case inLogs:
			if bytes.Contains(l, []byte("==== END logs for container ")) { // a log need not end with a newline
				end(at+len(l), line+1)
				inLogs = false
			}
		case bytes.HasPrefix(l, []byte("==== START logs for container ")):
			end(at, line)
			inLogs = true
		case hasMarker(l, "---"), hasMarker(l, "..."):
			end(at+len("---"), line) // what follows on the line belongs to the next document
		case l[0] == '%' && contentOffset(text[begin:at]) < 0: // a directive
			begin = at + len(l)
			beginLine = line + 1
		}
		line++
		at += len(l)
	}
	end(at, line)
	return out
}

func hasMarker(line []byte, mark string) bool {
	rest, ok := bytes.CutPrefix(line, []byte(mark))
	return ok && (len(rest) == 0 || rest[0] == ' ' || rest[0] == '\t' || rest[0] == '\n')
}

// contentOffset returns the offset of the first byte in text that is neither white space nor in a comment, or -1 if
// there is none.
func contentOffset(text []byte) int {
	at := 0
	for l := range bytes.Lines(text) {
		if rest := bytes.TrimLeft(l, " \t\n"); len(rest) > 0 && rest[0] != '#' {
			return at + len(l) - len(rest)
		}
		at += len(l)
	}
	return -1
}

func countLines(text []byte) int { return bytes.Count(text, []byte("\n")) }
