package kubeproxy

import "regexp"

// NFTableName is the name of the tables of kube-proxy's nftables mode.
const NFTableName = "kube-proxy"

// NFTable is one of kube-proxy's nftables tables.
type NFTable struct {
	Family string // "ip" or "ip6"
	// Text is the output of "nft list table". It is empty if nft cannot print the table.
	Text string
}

// mapKey matches the keys of the maps that lead to the chains of Services: "ADDRESS . PROTOCOL . PORT", or
// "PROTOCOL . PORT" for a node port.
var mapKey = regexp.MustCompile(`(?:([0-9a-f.:]+) \. )?\b(tcp|udp|sctp) \. (\d+) `)

func (l *Leftovers) addNFTable(t NFTable) {
	for _, m := range mapKey.FindAllStringSubmatch(t.Text, -1) {
		l.addFrontend(m[2], m[1], m[3])
	}
	l.IsActive = true
	l.addPart("the nftables table " + t.Family + " " + NFTableName)
	// Flushing a table removes its rules, and keeps the elements of its maps.
	l.Disable = append(l.Disable, Step{Command: []string{"nft", "flush", "table", t.Family, NFTableName}})
	l.Delete = append(l.Delete, Step{Command: []string{"nft", "delete", "table", t.Family, NFTableName}})
}
