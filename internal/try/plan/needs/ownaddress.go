package needs

import (
	"slices"
	"strings"
	"unicode"
)

// These lists describe the names of settings with an address at which others reach the program, such as PUBLIC_URL,
// --web.external-url or redirectURIs.
var (
	// addressNouns end such a name.
	addressNouns = []string{
		"URL", "URLS", "URI", "URIS", "ADDR", "ADDRESS", "HOST", "HOSTNAME", "DOMAIN", "FQDN", "IP", "IPS",
	}
	// ownQualifiers stand just before the noun. Elsewhere they describe another party, as in EXTERNAL_API_URL.
	ownQualifiers = []string{"PUBLIC", "EXTERNAL", "CANONICAL", "SELF", "OWN", "CALLBACK", "REDIRECT", "VIRTUAL"}
	// ownPrefixes may precede the qualifier. Another word may name a server, as in DB_EXTERNAL_HOST.
	ownPrefixes = []string{"APP", "SITE", "WEB", "HTTP", "HTTPS", "SERVER", "OAUTH", "OAUTH2", "OIDC", "SSO"}
	// ownAddressNames count only as a whole: SITE_URL is the program's own site, but JIRA_SITE_URL is not.
	ownAddressNames = []string{
		"APP_URL", "SITE_URL", "ROOT_URL", "FRONTEND_URL", "GF_SERVER_ROOT_URL", "NEXTAUTH_URL", "KC_HOSTNAME",
		"KC_HOSTNAME_URL", "GITLAB_EXTERNAL_URL", "ASPNETCORE_URLS", "DOTNET_URLS",
	}
)

// namesOwnAddress reports whether the name of a setting says that the program announces the value, or listens on it.
func namesOwnAddress(name string) bool {
	upper := strings.ToUpper(name)
	if !slices.ContainsFunc(addressNouns, func(noun string) bool { return strings.HasSuffix(upper, noun) }) {
		return false // this is called for each word of a ConfigMap, so most names must be cheap
	}
	words := splitName(name)
	if slices.Contains(ownAddressNames, strings.Join(words, "_")) {
		return true
	}
	words = slices.DeleteFunc(words, func(word string) bool { return word == "BASE" }) // as in PUBLIC_BASE_URL
	n := len(words)
	if n < 2 || !slices.Contains(addressNouns, words[n-1]) || !slices.Contains(ownQualifiers, words[n-2]) {
		return false
	}
	// Whatever precedes them, a public IP is the machine's own, and a browser follows a redirect.
	if words[n-1] == "IP" || words[n-2] == "REDIRECT" {
		return true
	}
	return !slices.ContainsFunc(words[:n-2], func(word string) bool { return !slices.Contains(ownPrefixes, word) })
}

// splitName returns the words of a name in upper case. Words are separated by punctuation, or as in camelCase.
func splitName(name string) []string {
	var spaced strings.Builder
	var previous rune
	for _, r := range name {
		if unicode.IsUpper(r) && unicode.IsLower(previous) {
			spaced.WriteByte(' ')
		}
		spaced.WriteRune(unicode.ToUpper(r))
		previous = r
	}
	return strings.FieldsFunc(spaced.String(), func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) })
}
