package openflow

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// maxClauses is how many clauses OVS allows in a conjunction.
const maxClauses = 64

// Conjunction makes its flow a part of clause number Clause, counted from 1, of a conjunctive match with 2 to 64
// Clauses. If a packet matches a flow of each clause, all of one priority, the table is searched again with ConjID
// set to ID. A flow may have many such actions, but no others beside them.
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

// appendWire counts the clause from 0, as the wire does.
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
