package cel

import (
	"cel.dev/cel-go/interpreter"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// An activation resolves the variables of a CEL expression from the telemetry
// record of one request or connection. The values that it returns are valid
// only while the expression is being evaluated.
type activation struct {
	env    *Env
	record *telemetry.Record
}

// attributeFuncFor returns the lookup function for a CEL variable with a fixed
// set of attributes, such as request or response. It returns nil for any other
// name.
func attributeFuncFor(variable string) attributeFunc {
	switch variable {
	case "request":
		return requestAttribute
	case "response":
		return responseAttribute
	case "connection":
		return connectionAttribute
	case "upstream":
		return upstreamAttribute
	case "source":
		return sourceAttribute
	case "destination":
		return destinationAttribute
	case "xds":
		return xdsAttribute
	}
	return nil
}

// isVariable reports whether name is a top-level CEL variable that this package
// defines, such as request. A variable that describes a peer workload may still
// have no value for a particular request.
func isVariable(name string) bool {
	switch name {
	case "metadata", "filter_state", "upstream_filter_state", "node", "downstream_peer", "upstream_peer":
		return true
	}
	return attributeFuncFor(name) != nil
}

// ResolveName implements interpreter.Activation.
func (a *activation) ResolveName(name string) (any, bool) {
	switch name {
	case "metadata":
		return lazyMap{metadataMap{a.record, telemetry.MetadataRequest}}, true
	case "filter_state", "upstream_filter_state":
		// The peers are the only known upstream filter state, and they are
		// stored in the record.
		return lazyMap{filterStateMap{a.record}}, true
	case "node":
		return a.env.xdsNodeAttributes, true
	case "downstream_peer", "upstream_peer":
		if p, _ := a.record.StatePeer(name); p != nil {
			return lazyMap{peerMetadataMap{p}}, true
		}
		return nil, false
	}
	if get := attributeFuncFor(name); get != nil {
		return lazyMap{celVariableFields{a, get}}, true
	}
	return nil, false
}

// Parent implements interpreter.Activation.
func (a *activation) Parent() interpreter.Activation { return nil }
