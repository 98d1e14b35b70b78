// Package plain keeps what users wrote from acting: on a terminal, and in a shell.
package plain

import (
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Text writes as Go escapes what a terminal would obey: control characters other than line feed and tab, characters
// that change the direction of text, and bytes that are no UTF-8.
func Text(s string) string { return escape(s, "\n\t") }

// Line is Text for what has to stay on one line, or in one cell of a table.
func Line(s string) string { return escape(s, "") }

func escape(s, kept string) string {
	needsEscape := func(r rune) bool {
		return r == utf8.RuneError || (unicode.IsControl(r) && !strings.ContainsRune(kept, r)) ||
			(r > unicode.MaxLatin1 && unicode.In(r, unicode.Bidi_Control, unicode.Zl, unicode.Zp))
	}
	if !strings.ContainsFunc(s, needsEscape) {
		return s
	}
	var b strings.Builder
	for _, r := range s {
		if needsEscape(r) {
			b.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

var bare = regexp.MustCompile(`^[\pL\pN_@%+=:,./-]+$`)

// Word returns the name of a file as one argument for a shell.
func Word(s string) string {
	if len(s) > 1 && s[0] == '-' {
		s = "./" + s
	}
	switch {
	case bare.MatchString(s):
		return s
	case Line(s) == s:
		return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
	}
	var b strings.Builder
	for _, c := range []byte(s) {
		if c < ' ' || c > '~' || c == '\'' || c == '\\' {
			b.WriteString(`\` + strconv.FormatInt(0o1000+int64(c), 8)[1:])
		} else {
			b.WriteByte(c)
		}
	}
	return "$'" + b.String() + "'"
}
