// Command check reads histories of one register, each a JSON array of operations, and prints Porcupine's verdicts.
//
// The model is written for plainness. It shares none of the shortcuts of Tenfold's own.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

type operation struct {
	F, Type, Value                        string
	Invoked, Completed, Version, Expected int64
}

// An absent key has no value. After a write of unknown outcome, the version is only known to exceed lastVersion.
type register struct {
	value       string
	lastVersion int64
	isExact     bool
}

// observe reports whether the register can have this version, where 0 means absent, and what is known then.
func (r register) observe(version int64) (bool, register) {
	switch {
	case r.value == "":
		return version == 0, r
	case r.isExact:
		return version == r.lastVersion, r
	}
	return version > r.lastVersion, register{r.value, version, true}
}

func (r register) step(op operation) (bool, register) {
	isUnknown := op.Type == "info"
	matches, observed := r.observe(op.Version)
	switch {
	case op.F == "get":
		return matches && r.value == op.Value, observed
	case op.Type == "fail":
		return matches && op.Version != op.Expected, observed
	case op.F == "delete" && r.value == "":
		return isUnknown || matches, r
	case op.F == "cas":
		if matches, observed = r.observe(op.Expected); !matches {
			return isUnknown, r
		}
		r = observed
	}
	if isUnknown {
		return true, register{op.Value, r.lastVersion, false}
	}
	return op.Version > r.lastVersion, register{op.Value, op.Version, true}
}

func main() {
	model := porcupine.Model{
		Init: func() any { return register{} },
		Step: func(state, input, _ any) (bool, any) { return state.(register).step(input.(operation)) },
	}
	for decoder := json.NewDecoder(os.Stdin); decoder.More(); {
		var history []operation
		if err := decoder.Decode(&history); err != nil {
			log.Fatal(err)
		}
		var operations []porcupine.Operation
		for _, op := range history {
			if op.Type == "info" { // To take effect last is the same as never.
				op.Completed = math.MaxInt64
			}
			operations = append(operations, porcupine.Operation{Input: op, Call: op.Invoked, Return: op.Completed})
		}
		fmt.Println(porcupine.CheckOperationsTimeout(model, operations, time.Minute))
	}
}
