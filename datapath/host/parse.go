package host

import (
	"fmt"

	"towtank/datapath"
)

// parsers maps each kind of host object to its parser.
var parsers = map[datapath.Kind]func(string) (datapath.Object, error){
	datapath.KindLink:       objectParser(ParseLink),
	datapath.KindSysctl:     objectParser(ParseSysctl),
	datapath.KindAddress:    objectParser(ParseAddress),
	datapath.KindNeighbour:  objectParser(ParseNeighbour),
	datapath.KindRoute:      objectParser(ParseRoute),
	datapath.KindRule:       objectParser(ParseRule),
	datapath.KindIPSet:      objectParser(ParseIPSet),
	datapath.KindIPSetEntry: objectParser(ParseIPSetEntry),
	datapath.KindIPTables:   objectParser(ParseIPTables),
	datapath.KindHealth:     objectParser(ParseHealth),
	datapath.KindLeftover:   objectParser(ParseLeftover),

	datapath.KindWireGuardPeer: objectParser(ParseWireGuardPeer),
	datapath.KindAllowedIP:     objectParser(ParseAllowedIP),
}

func init() {
	for _, k := range datapath.Kinds() {
		if datapath.OnHost(k) && parsers[k] == nil {
			// A new kind is missing from parsers. Fail at start-up.
			panic(fmt.Sprintf("datapath/host: kind %s has no parser", k))
		}
	}
}

// Parse parses the canonical text of a host object of the given kind.
func Parse(kind datapath.Kind, text string) (datapath.Object, error) {
	if parse := parsers[kind]; parse != nil {
		return parse(text)
	}
	return nil, fmt.Errorf("%q: kind %s is not a host object", text, kind)
}

// objectParser wraps a parser for the concrete type T, so that it returns a datapath.Object. On an error, the wrapper
// returns a nil interface instead of a zero T.
func objectParser[T datapath.Object](parse func(string) (T, error)) func(string) (datapath.Object, error) {
	return func(text string) (datapath.Object, error) {
		o, err := parse(text)
		if err != nil {
			return nil, err
		}
		return o, nil
	}
}
