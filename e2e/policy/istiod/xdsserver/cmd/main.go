// Command cmd runs an xdsserver.Server for one test. It reads JSON requests
// from standard input until that is closed. It writes the responses to file
// descriptor 3, because Istio's code may print to standard output.
package main

import (
	"encoding/json"
	"os"

	"github.com/gowaypoint/gowaypoint/e2e/policy/istiod/xdsserver"

	"istio.io/istio/pkg/log"
	"istio.io/istio/pkg/test"
)

// noCleanup skips Istio's cleanup, which can block after a failed start.
type noCleanup struct{ test.Failer }

func (noCleanup) Cleanup(func()) {}

func main() {
	for _, s := range log.Scopes() {
		s.SetOutputLevel(log.NoneLevel)
	}
	in := json.NewDecoder(os.Stdin)
	out := json.NewEncoder(os.NewFile(3, "responses"))
	err := test.Wrap(func(t test.Failer) {
		s := &xdsserver.Server{T: noCleanup{t}}
		for {
			var r xdsserver.Request
			if in.Decode(&r) != nil || out.Encode(s.Do(r)) != nil {
				return
			}
		}
	})
	if err != nil {
		_ = out.Encode(xdsserver.Response{Error: err.Error()}) // there is nowhere else to report a failed write
	}
}
