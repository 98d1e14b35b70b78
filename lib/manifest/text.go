package manifest

import (
	"bytes"
	"encoding/binary"
	"unicode/utf16"
	"unicode/utf8"
)

const byteOrderMark = "\ufeff"

// Text converts the content of a file from UTF-8 or UTF-16 to UTF-8, with "\n" line endings and no byte order mark. As
// in kubectl, invalid bytes become U+FFFD.
func Text(data []byte) []byte {
	var order binary.ByteOrder
	switch {
	case len(data) < 2:
	case data[0] == 0xff && data[1] == 0xfe, data[0] != 0 && data[1] == 0:
		order = binary.LittleEndian
	case data[0] == 0xfe && data[1] == 0xff, data[0] == 0 && data[1] != 0:
		order = binary.BigEndian
	}
	if order != nil {
		units := make([]uint16, len(data)/2)
		for i := range units {
			units[i] = order.Uint16(data[2*i:])
		}
		data = []byte(string(utf16.Decode(units)))
	}
	if !utf8.Valid(data) {
		data = bytes.ToValidUTF8(data, []byte(string(utf8.RuneError)))
	}
	// Concatenated files have a byte order mark at the start of each part.
	for _, r := range [][2]string{{"\r\n", "\n"}, {"\r", "\n"}, {"\n" + byteOrderMark, "\n"}} {
		if bytes.Contains(data, []byte(r[0])) {
			data = bytes.ReplaceAll(data, []byte(r[0]), []byte(r[1]))
		}
	}
	return bytes.TrimPrefix(data, []byte(byteOrderMark))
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
