package openflow

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// maxClauses is how many clauses OVS allows in a conjunction.
const maxClauses = 64

// Conjunction is the action that makes its flow part of an OVS conjunctive match. The field Clauses is the number of
// clauses, from 2 to 64. The field Clause is the clause that this flow belongs to, counted from 1.
//
// If a packet matches one flow of each clause, all with the same priority, OVS searches the table again. In that
// search, conj_id has the value of Conjunction.ID. A flow may have many Conjunction actions, but cannot mix them with
// other actions.
type Conjunction struct {
	ID              uint32
	Clause, Clauses uint8
}

func (a Conjunction) appendText(b []byte) []byte {
	b = strconv.AppendUint(append(b, "conjunction("...), uint64(a.ID), 10)
	b = strconv.AppendUint(append(b, ','), uint64(a.Clause), 10)
	b = strconv.AppendUint(append(b, '/'), uint64(a.Clauses), 10)
	return append(b, ')')
}

func (a Conjunction) check(c *matchContext) error {
	switch {
	case c.inBucket:
		return fmt.Errorf("%s: only a flow can be a clause", ActionText(a))
	case a.Clauses < 2 || a.Clauses > maxClauses:
		return fmt.Errorf("%s: want 2 to %d clauses (NXBAC_BAD_CONJUNCTION)", ActionText(a), maxClauses)
	case a.Clause < 1 || a.Clause > a.Clauses:
		return fmt.Errorf("%s: want a clause from 1 to %d (NXBAC_BAD_CONJUNCTION)", ActionText(a), a.Clauses)
	}
	return nil
}

// appendWire appends the action's OpenFlow encoding to b. The encoding counts clauses from 0, while the field Clause
// counts from 1.
func (a Conjunction) appendWire(b []byte) []byte {
	start := len(b)
	b = append(appendNiciraHeader(b, nxConjunction), a.Clause-1, a.Clauses)
	return endAction(be.AppendUint32(b, a.ID), start)
}

func (a Conjunction) wireLen() int { return 16 }

func parseConjunction(args string) (Action, error) {
	id, rest, comma := strings.Cut(args, ",")
	clause, clauses, slash := strings.Cut(rest, "/")
	if !comma || !slash {
		return nil, errors.New("want conjunction(ID,K/N)")
	}
	i, err := parseUint("id", strings.TrimSpace(id), 32)
	if err != nil {
		return nil, err
	}
	k, err := parseUint("clause", strings.TrimSpace(clause), 8)
	if err != nil {
		return nil, err
	}
	n, err := parseUint("number of clauses", strings.TrimSpace(clauses), 8)
	return Conjunction{uint32(i), uint8(k), uint8(n)}, err
}
