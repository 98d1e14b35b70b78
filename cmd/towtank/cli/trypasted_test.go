package cli_test

import (
	"strings"
	"testing"
)

// Text that was copied from elsewhere is refused with its cause, even where the cause is invisible.
func TestTryOfPastedText(t *testing.T) {
	for input, want := range map[string]string{
		"```yaml\napiVersion: v1\nkind: Pod\n```\n":                         "remove the lines with ```",
		"# a Pod\napiVersion:\u00a0v1\nkind: Pod\n":                         "line 2 has a no-break space",
		"{\n  // a Pod\n  \"kind\": \"Pod\"\n}\n":                           "comments that start with //",
		"// a Pod\n{\n  \"kind\": \"Pod\"\n}\n":                             "comments that start with //",
		api + strings.Replace(denyAPI, "NetworkPolicy", "Ｎｅｔwork", 1):       `kind: found "\uff2e`,
		api + strings.Replace(denyAPI, "networking", "\u200bnetworking", 1): `apiVersion: found "\u200b`,
	} {
		code, _, errs := call(t, input, "try", "-")
		contains(t, input, errs, want)
		if code != 2 {
			t.Errorf("status %d for\n%s", code, input)
		}
	}
}
