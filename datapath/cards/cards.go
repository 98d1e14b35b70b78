// Package cards numbers the network cards of a node, so that each can have a packet mark and a route table.
package cards

import (
	"hash/fnv"

	"towtank/datapath/host"
)

// Max is the number of network cards that can have a mark and a table for the reverse lookup.
const Max = 128

// FirstTable is the route table of card 0. It follows the agent's other tables, and host.IsOurTable includes all Max.
const FirstTable = host.BlackholeTable + 1

// Card is a network device of other software that is attached to a subnet. Number is unique on the node, and below
// Max. The cards use the highest packet marks, which Egress IPs do not get.
type Card struct {
	Link   string
	Number int
}

// Number returns the card for the named link, which is one of the node's links. It returns false if the link is not
// among the first Max of them. The first link is the uplink, and has the number 0.
//
// Any other number comes from a hash of the link's name, so that a card keeps its mark and table when other devices
// come and go. Only if two names have the same hash does the later link move on to the next free number.
func Number(links []string, link string) (Card, bool) {
	var isTaken [Max]bool
	for i, name := range links[:min(len(links), Max)] {
		number := 0
		if i > 0 {
			hash := fnv.New32a()
			_, _ = hash.Write([]byte(name))
			number = int(hash.Sum32() % Max)
		}
		for isTaken[number] {
			number = (number + 1) % Max
		}
		if name == link {
			return Card{Link: link, Number: number}, true
		}
		isTaken[number] = true
	}
	return Card{}, false
}
