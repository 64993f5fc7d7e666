package xdsclient

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// TestStateMachineScripts runs the scripts in testdata/*.txt against the state
// machine. In a script, a line that starts with "> " is an input, the indented
// lines after it are the expected output, and all other lines are commentary.
// See testdata/README.txt for the inputs.
func TestStateMachineScripts(t *testing.T) {
	golden.RunFiles(t, "testdata/*.txt", replayScript)
}

// replayScript runs the inputs in the script text and returns the script with
// its output lines regenerated.
func replayScript(t *testing.T, text string) string {
	sr := &scriptRunner{
		t: t,
		machine: newStateMachine(&corev3.Node{Id: "waypoint"}, []string{TypeCluster, TypeListener, TypeWorkload},
			[]string{TypeWorkload}),
	}
	var out strings.Builder
	for line := range strings.Lines(text) {
		command, isInput := strings.CutPrefix(line, "> ")
		switch {
		case isInput:
			out.WriteString(line)
			sr.runCommand(strings.TrimSpace(command))
			for _, o := range sr.outputLines {
				out.WriteString("  " + o + "\n")
			}
			sr.outputLines = nil
		case strings.HasPrefix(line, "  "): // skip the old output
		default:
			out.WriteString(line)
		}
	}
	return out.String()
}

type scriptRunner struct {
	t           *testing.T
	machine     *stateMachine
	now         time.Time
	outputLines []string
}

func (sr *scriptRunner) printf(format string, args ...any) {
	sr.outputLines = append(sr.outputLines, strings.Split(fmt.Sprintf(format, args...), "\n")...)
}

// runCommand executes one script input and prints the resulting requests. A
// leading "+" defers the requests, so that those of several inputs are sent
// together.
func (sr *scriptRunner) runCommand(command string) {
	command, hold := strings.CutPrefix(command, "+")
	words := strings.Fields(command)
	args := words[1:]
	sr.now = sr.now.Add(time.Second)
	switch words[0] {
	case "connect":
		sr.machine.connect()
	case "disconnect":
		sr.machine.disconnect()
	case "names":
		sr.machine.setNames(typeURLFor(sr.t, args[0]), args[1:])
	case "subscribe":
		sr.machine.subscribe(typeURLFor(sr.t, args[0]), args[1:])
	case "unsubscribe":
		sr.machine.unsubscribe(typeURLFor(sr.t, args[0]), args[1:])
	case "recv":
		sr.printUpdate(sr.machine.receiveResponse(parseScriptResponse(sr.t, args)))
	case "accept":
		var unapplied []Rejection
		if len(args) > 0 { // the arguments name an unapplied part
			unapplied = []Rejection{{Name: args[0], Field: args[1], Reason: strings.Join(args[2:], " ")}}
		}
		sr.machine.finishResponse(nil, sr.now, unapplied...)
	case "reject":
		var rejected []Rejection
		for _, r := range strings.Split(strings.TrimPrefix(command, "reject "), " | ") {
			part := strings.SplitN(r, " ", 3)
			rejected = append(rejected, Rejection{Name: part[0], Field: part[1], Reason: part[2]})
		}
		sr.machine.finishResponse(rejected, sr.now)
	case "show":
		sr.printSnapshot(sr.machine.snapshotForTypeURL(typeURLFor(sr.t, args[0])))
	default:
		sr.t.Fatalf("unknown input %q", command)
	}
	for _, n := range sr.machine.warnings {
		sr.printf("log: %s", n)
	}
	sr.machine.warnings = nil
	if hold {
		return
	}
	for _, r := range sr.machine.takePendingXDSRequests() {
		sr.printf("%s", formatRequest(r))
	}
}

// parseScriptResponse builds a delta xDS response from the words of a test
// script line. For example, "CDS nonce=1 a=bytes b=bytes@version -c" is a CDS
// response that updates the resources a and b and removes c. These forms
// produce a malformed resource:
//
//   - "a!": the resource has no body.
//   - "a~x": the body has the wrong type.
//   - "a^x": the field ttl is set.
//   - "a%x": the field resource_name is set.
//   - "=x": the resource has no name.
func parseScriptResponse(t *testing.T, args []string) *discoveryv3.DeltaDiscoveryResponse {
	url := typeURLFor(t, args[0])
	resp := &discoveryv3.DeltaDiscoveryResponse{TypeUrl: url, SystemVersionInfo: "push"}
	for _, a := range args[1:] {
		if nonce, ok := strings.CutPrefix(a, "nonce="); ok {
			resp.Nonce = nonce
			continue
		}
		if name, ok := strings.CutPrefix(a, "-"); ok {
			resp.RemovedResources = append(resp.RemovedResources, name)
			continue
		}
		i := strings.IndexAny(a, "=!~^%")
		name, kind, value := a[:i], a[i], a[i+1:]
		value, version, _ := strings.Cut(value, "@")
		r := &discoveryv3.Resource{
			Name:     name,
			Version:  version,
			Resource: &anypb.Any{TypeUrl: url, Value: []byte(value)},
		}
		switch kind {
		case '!':
			r.Resource = nil
		case '~':
			r.Resource.TypeUrl = TypeRoute
		case '^':
			r.Ttl = durationpb.New(time.Second)
		case '%':
			r.ResourceName = &discoveryv3.ResourceName{Name: name}
		}
		resp.Resources = append(resp.Resources, r)
	}
	return resp
}

func (sr *scriptRunner) printUpdate(u *Update) {
	if u == nil {
		sr.printf("nothing to apply")
		return
	}
	text := "apply " + ShortType(u.TypeURL)
	if u.First {
		text += " first"
	}
	if len(u.Changed) > 0 {
		var names []string
		for _, r := range u.Changed {
			names = append(names, r.Name+"="+string(r.Value))
		}
		text += " changed " + strings.Join(names, " ")
	}
	if len(u.Removed) > 0 {
		text += " removed " + strings.Join(u.Removed, " ")
	}
	sr.printf("%s", text)
}

func formatRequest(r *discoveryv3.DeltaDiscoveryRequest) string {
	text := "send " + ShortType(r.GetTypeUrl())
	if r.GetNode() != nil {
		text += " node=" + r.GetNode().GetId()
	}
	if r.GetErrorDetail() != nil {
		text += " NACK " + r.GetResponseNonce() + "\n     " +
			strings.ReplaceAll(r.GetErrorDetail().GetMessage(), "\n", "\n     ")
	} else if r.GetResponseNonce() != "" {
		text += " ACK " + r.GetResponseNonce()
	}
	for _, list := range []struct {
		label string
		names []string
	}{{"subscribe", r.GetResourceNamesSubscribe()}, {"unsubscribe", r.GetResourceNamesUnsubscribe()}} {
		if len(list.names) > 0 {
			text += " " + list.label + " " + strings.Join(list.names, " ")
		}
	}
	if held := r.GetInitialResourceVersions(); len(held) > 0 {
		var have []string
		for name, version := range held {
			have = append(have, strings.TrimSuffix(name+"@"+version, "@"))
		}
		slices.Sort(have)
		text += " holding " + strings.Join(have, " ")
	}
	return text
}

func (sr *scriptRunner) printSnapshot(s TypeSnapshot) {
	sr.printf("attempts %d accepted %d rejected %d unchanged %d nonce %q", s.Attempts, s.Accepted, s.Rejected,
		s.Unchanged, s.Nonce)
	for _, e := range s.Entries {
		text := e.Name + ":"
		if e.Accepted != nil {
			text += fmt.Sprintf(" in force %q since %ds", e.Accepted.Value, e.LastUpdated.Second())
		}
		if e.Failure != nil {
			text += fmt.Sprintf(" rejected %q at %ds (%s)", e.Failure.Resource.Value, e.Failure.Time.Second(),
				e.Failure.Details)
		}
		sr.printf("%s", text)
	}
}

func typeURLFor(t *testing.T, short string) string {
	for _, p := range typesInPushOrder {
		if p.short == short {
			return p.url
		}
	}
	if strings.Contains(short, "/") {
		return short
	}
	t.Fatalf("unknown type %q", short)
	return ""
}
