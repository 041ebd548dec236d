// Package quickstart holds what the Go programs share.
// tests/compatibility/across_kill.py describes how they talk to their test.
package quickstart

import (
	"bufio"
	"fmt"
	"os"
	"reflect"
)

// AwaitKill returns when the test has killed a node.
func AwaitKill() {
	fmt.Println("ready")
	Expect("killed\n", Must(bufio.NewReader(os.Stdin).ReadString('\n')))
}

// Done tells the test that the program has reached its end.
func Done() {
	fmt.Println("done")
}

// Check panics if there is an error.
func Check(err error) {
	if err != nil {
		panic(err)
	}
}

// Must returns the result of a call that must succeed.
func Must[T any](value T, err error) T {
	Check(err)
	return value
}

// Expect panics unless the values are deeply equal.
func Expect[T any](expected, actual T) {
	if !reflect.DeepEqual(expected, actual) {
		panic(fmt.Sprintf("expected %.500v, but got %.500v", fmt.Sprint(expected), fmt.Sprint(actual)))
	}
}

// Env returns a variable that must be set.
func Env(name string) string {
	value := os.Getenv(name)
	if value == "" {
		panic(name + " is not set")
	}
	return value
}
