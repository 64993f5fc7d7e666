package telemetry

import "strings"

// internalAddressPrefix is the prefix of an Envoy internal address. Envoy uses
// such an address for an endpoint that it reaches through an internal listener,
// for example over HBONE.
const internalAddressPrefix = "envoy://"

// UpstreamInternal reports whether r.UpstreamHost is an Envoy internal address
// ("envoy://…"). Such an address has an endpoint ID and no port.
func (r *Record) UpstreamInternal() bool {
	return strings.HasPrefix(r.UpstreamHost, internalAddressPrefix)
}

// UpstreamRemote returns the remote address of the upstream connection,
// formatted as Envoy prints it. It returns "" if there was no upstream
// connection.
func (r *Record) UpstreamRemote() string {
	switch {
	case r.Link == nil:
		return ""
	case r.UpstreamInternal():
		return r.UpstreamHost
	case r.UpstreamAddress.IsValid():
		return r.UpstreamAddress.String()
	}
	return ""
}

// UpstreamLocal returns the local address of the upstream connection, formatted
// as Envoy prints it. It returns "" if there was no upstream connection.
func (r *Record) UpstreamLocal() string {
	switch {
	case r.Link == nil:
		return ""
	case r.Link.LocalText != "":
		return r.Link.LocalText
	case r.Link.Local.IsValid():
		return r.Link.Local.String()
	}
	return ""
}
