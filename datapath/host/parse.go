package host

import (
	"fmt"

	"towtank/datapath"
)

// parsers has one for every kind of the host.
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
			// a new kind was forgotten above: no program starts
			panic(fmt.Sprintf("datapath/host: kind %s has no parser", k))
		}
	}
}

// Parse reads the canonical text of a host object of the kind.
func Parse(kind datapath.Kind, text string) (datapath.Object, error) {
	if parse := parsers[kind]; parse != nil {
		return parse(text)
	}
	return nil, fmt.Errorf("%q: kind %s is not a host object", text, kind)
}

// objectParser makes the parser of one type one of objects; it returns a nil interface, not an empty object, with an error.
func objectParser[T datapath.Object](parse func(string) (T, error)) func(string) (datapath.Object, error) {
	return func(text string) (datapath.Object, error) {
		o, err := parse(text)
		if err != nil {
			return nil, err
		}
		return o, nil
	}
}
