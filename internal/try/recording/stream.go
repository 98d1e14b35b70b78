package recording

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"towtank/lib/escape"
	"towtank/lib/manifest"
)

// chunkBytes is how many bytes of a file are read at once. More are read if a single JSON object is larger.
const chunkBytes = 1 << 20

// fileProgress tracks the reading of one file. The field line is the current line number. The field known counts the
// recognised JSON objects, and the field other counts the skipped lines and objects.
type fileProgress struct {
	name               string
	line, known, other int
}

// open returns a reader for the text of f. It decompresses gzip and converts UTF-16.
func (f File) open() (io.Reader, error) {
	in := bufio.NewReader(cmp.Or[io.Reader](f.Stream, bytes.NewReader(f.Data)))
	if start, _ := in.Peek(2); !bytes.Equal(start, []byte{0x1f, 0x8b}) { // the next read reports an error
		return manifest.NewTextReader(in), nil
	}
	unpacked, err := gzip.NewReader(in)
	return manifest.NewTextReader(unpacked), err
}

// readFile adds the records of one file to the recording. It reads the file in chunks of whole lines, and returns an
// error if the file has no records.
func (r *parser) readFile(f File) error {
	in, err := f.open()
	if err != nil {
		return fmt.Errorf("%s: %w", f.Name, err)
	}
	p := &fileProgress{name: f.Name, line: 1}
	var text []byte
	for isLast := false; !isLast; {
		if len(text) >= manifest.MaxBytes {
			return fmt.Errorf("%s: %w", f.Name, manifest.ErrTooLarge)
		}
		buffer := bytes.NewBuffer(text)
		_, err := io.CopyN(buffer, in, int64(max(chunkBytes, len(text))))
		if errors.Is(err, io.ErrUnexpectedEOF) {
			r.Gaps = append(r.Gaps, escape.Line(f.Name+" is a gzip file that is cut off"))
		} else if err != nil && !errors.Is(err, io.EOF) {
			return fmt.Errorf("%s: %w", f.Name, err)
		}
		text = buffer.Bytes()
		isLast = err != nil
		end := len(text)
		if !isLast {
			end = bytes.LastIndexByte(text, '\n') + 1
		}
		rest, err := r.readChunk(p, manifest.Text(text[:end]), isLast)
		if err != nil {
			return err
		}
		text = slices.Concat(rest, text[end:])
	}
	if p.known == 0 {
		return fmt.Errorf("%s: found no connections, allowed: a file of towtank observe --save, a bundle, the lines "+
			"of flowLog or towtank observe --json, or the output of hubble observe -o jsonpb", f.Name)
	}
	if p.other > 0 {
		r.Notes = append(r.Notes, escape.Line(fmt.Sprintf("%s: lines that are no records: %d", f.Name, p.other)))
	}
	return nil
}

// readChunk parses the JSON objects in one chunk of a file. An object may follow a prefix on its line, such as the
// prefix that kubectl logs --prefix adds. isLast is set for the last chunk. If an object continues in the next chunk,
// readChunk returns the unparsed text, which the caller must put before that chunk.
func (r *parser) readChunk(p *fileProgress, text []byte, isLast bool) (rest []byte, err error) {
	for len(text) > 0 {
		first, _, _ := bytes.Cut(text, []byte("\n"))
		start := bytes.IndexByte(first, '{')
		size := min(len(first)+1, len(text))
		var object json.RawMessage
		var err error
		if start >= 0 {
			err = json.NewDecoder(bytes.NewReader(text[start:])).Decode(&object)
		}
		switch isCut := errors.Is(err, io.ErrUnexpectedEOF); {
		case start < 0:
			p.other += min(1, len(bytes.Trim(first, " \t[],")))
		case isCut && !isLast:
			return text, nil
		case isCut && size == len(text) && p.known > 0 && len(r.hubble.order) > 0: // hubble observe was interrupted
			r.Notes = append(r.Notes, escape.Line(fmt.Sprintf("%s:%d: the last line is cut off", p.name, p.line)))
		case err != nil && !looksLikeJSON(first, start):
			p.other++
		case err != nil:
			return nil, syntaxError(p.name, p.line, text[start:], err)
		default:
			size = start + len(object)
			isKnown, err := r.readObject(object)
			if err != nil {
				return nil, withPosition(p.name, p.line, object, err)
			}
			if isKnown {
				p.known++
			} else {
				p.other++
			}
		}
		p.line += bytes.Count(text[:size], []byte("\n"))
		text = text[size:]
	}
	return nil, nil
}
