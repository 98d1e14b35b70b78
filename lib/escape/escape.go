// Package escape escapes untrusted text, so that a terminal or a shell does not interpret it.
package escape

import (
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Text returns s made safe for a terminal. Control characters other than newline and tab, Unicode line separators and
// bidirectional controls become Go escape sequences. Invalid UTF-8 becomes U+FFFD.
func Text(s string) string { return escape(s, "\n\t") }

// Line is like Text, but also escapes newlines and tabs, so that the result stays on one line or in one table cell.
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

// Word returns the file name s as a single shell argument, quoted if necessary. It prefixes "./" to a name that would
// look like a flag.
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
