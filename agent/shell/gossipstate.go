package shell

import (
	"strings"
	"time"

	"k8s.io/klog/v2"

	"towtank/agent/membership"
)

// The prefixes of words in the result of encodeState.
const (
	unattendedPrefix = "unattended:"
	gracePrefix      = "grace:"
)

// encodeState returns the state as words separated by spaces. Each release ignores the words that it does not know. The
// words are:
//   - claims:JSON, with all known claims of nodes to addresses from pools.
//   - NAME, for a node whose agent does not respond but which still counts as alive. The word NAME=METADATA precedes it
//     if the node's readiness is known.
//   - unattended:NAME, for a node that answers pings but whose agent has been down for too long.
//   - grace:NAME=DURATION, after that word, if the node still keeps its addresses for that long.
func encodeState(state membership.State) string {
	words := []string{encodeClaims(state.Claims)}
	for _, node := range state.Silent {
		switch {
		case node.IsUnattended:
			words = append(words, unattendedPrefix+node.Name)
		case node.Metadata != "":
			words = append(words, node.Name+"="+string(node.Metadata), node.Name)
		default:
			words = append(words, node.Name)
		}
		if node.GraceLeft > 0 {
			words = append(words, gracePrefix+node.Name+"="+node.GraceLeft.Round(time.Millisecond).String())
		}
	}
	return strings.Join(words, " ")
}

// decodeState parses the result of another agent's encodeState. An unknown word becomes a silent node, which has no
// effect because no Node has that name.
func decodeState(text string, log klog.Logger) (state membership.State) {
	// nodeNamed returns the entry for a word. The words about one node are adjacent.
	nodeNamed := func(name string) *membership.SilentNode {
		if len(state.Silent) == 0 || state.Silent[len(state.Silent)-1].Name != name {
			state.Silent = append(state.Silent, membership.SilentNode{Name: name})
		}
		return &state.Silent[len(state.Silent)-1]
	}
	for word := range strings.FieldsSeq(text) {
		if claims, ok := strings.CutPrefix(word, claimsPrefix); ok {
			state.Claims = append(state.Claims, decodeClaims(claims, log)...)
		} else if grace, ok := strings.CutPrefix(word, gracePrefix); ok {
			name, duration, _ := strings.Cut(grace, "=")
			if left, err := time.ParseDuration(duration); err == nil {
				nodeNamed(name).GraceLeft = left
			}
		} else if name, ok := strings.CutPrefix(word, unattendedPrefix); ok {
			nodeNamed(name).IsUnattended = true
		} else if name, metadata, ok := strings.Cut(word, "="); ok {
			nodeNamed(name).Metadata = membership.Metadata(metadata)
		} else {
			nodeNamed(word)
		}
	}
	return state
}
