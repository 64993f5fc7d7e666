// Command cmd reads a JSON list of builder.Request values from standard input
// and writes a JSON list of builder.Response values to standard output. Tests
// use it to run an Istio release that cannot be linked into the same binary as
// another release.
package main

import (
	"encoding/json"
	"fmt"
	"os"

	"github.com/gowaypoint/gowaypoint/e2e/policy/istiod/builder"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run() error {
	var requests []*builder.Request
	if err := json.NewDecoder(os.Stdin).Decode(&requests); err != nil {
		return err
	}
	responses, err := builder.BuildAll(requests)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(responses)
}
