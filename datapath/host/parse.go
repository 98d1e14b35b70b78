package host

import (
	"fmt"

	"towtank/datapath"
)

// parsers has one for every kind of the host.
var parsers = map[datapath.Kind]func(string) (datapath.Object, error){
	datapath.KindLink:       parser(ParseLink),
	datapath.KindSysctl:     parser(ParseSysctl),
	datapath.KindAddress:    parser(ParseAddress),
	datapath.KindNeighbour:  parser(ParseNeighbour),
	datapath.KindRoute:      parser(ParseRoute),
	datapath.KindRule:       parser(ParseRule),
	datapath.KindIPSet:      parser(ParseIPSet),
	datapath.KindIPSetEntry: parser(ParseIPSetEntry),
	datapath.KindIPTables:   parser(ParseIPTables),
	datapath.KindHealth:     parser(ParseHealth),
	datapath.KindLeftover:   parser(ParseLeftover),

	datapath.KindWireGuardPeer: parser(ParseWireGuardPeer),
	datapath.KindAllowedIP:     parser(ParseAllowedIP),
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

// parser makes the parser of one type one of objects; it returns a nil interface, not an empty object, with an error.
func parser[T datapath.Object](parse func(string) (T, error)) func(string) (datapath.Object, error) {
	return func(text string) (datapath.Object, error) {
		o, err := parse(text)
		if err != nil {
			return nil, err
		}
		return o, nil
	}
}
