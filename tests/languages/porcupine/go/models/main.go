// Command models reads histories of a register, a counter or a set, and prints Porcupine's verdicts.
//
// Values are small integers that are not negative, except for the amounts of a counter. A set is a bit set.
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

const absent = -1

type operation struct {
	Name, Outcome      string
	Value, Result      any
	Invoked, Completed int64
}

func number(value any) int64 {
	if value == nil {
		return absent
	}
	return int64(value.(float64))
}

func register(value int64, op operation) (bool, int64) {
	switch op.Name {
	case "read":
		return value == number(op.Result), value
	case "cas":
		pair := op.Value.([]any)
		if value == number(pair[0]) {
			return op.Result == true, number(pair[1])
		}
		return op.Result == false, value
	}
	return true, number(op.Value)
}

func counter(total int64, op operation) (bool, int64) {
	if op.Name == "add" {
		total += number(op.Value)
	}
	return op.Result == nil || total == number(op.Result), total
}

func set(elements int64, op operation) (bool, int64) {
	switch op.Name {
	case "add":
		return true, elements | 1<<number(op.Value)
	case "remove":
		return true, elements &^ (1 << number(op.Value))
	}
	var seen int64
	listed, _ := op.Result.([]any)
	for _, element := range listed {
		seen |= 1 << number(element)
	}
	return seen == elements, elements
}

func model(initial int64, step func(int64, operation) (bool, int64)) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return initial },
		Step: func(state, input, _ any) (bool, any) {
			op := input.(operation)
			fits, next := step(state.(int64), op)
			return fits || op.Outcome == "unknown", next
		},
	}
}

func main() {
	models := map[string]porcupine.Model{
		"register": model(absent, register),
		"counter":  model(0, counter),
		"set":      model(0, set),
	}
	for decoder := json.NewDecoder(os.Stdin); decoder.More(); {
		var history struct {
			Model      string
			Operations []operation
		}
		if err := decoder.Decode(&history); err != nil {
			log.Fatal(err)
		}
		var operations []porcupine.Operation
		for _, op := range history.Operations {
			if op.Outcome == "unknown" { // To take effect last is the same as never.
				op.Completed = math.MaxInt64
			}
			if op.Outcome != "failed" {
				operations = append(operations, porcupine.Operation{Input: op, Call: op.Invoked, Return: op.Completed})
			}
		}
		fmt.Println(porcupine.CheckOperationsTimeout(models[history.Model], operations, time.Minute))
	}
}
