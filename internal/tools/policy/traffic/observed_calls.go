package traffic

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// ObservedCallsFormatID is the format identifier in each line that "waypoint
// authz observe" writes. Fields may be added without changing it.
const ObservedCallsFormatID = "gowaypoint.calls/v1"

// An ObservationWindow describes the period that the output of "waypoint authz
// observe" covers.
type ObservationWindow struct {
	Start      time.Time `json:"start"`
	End        time.Time `json:"end"`
	Namespaces []string  `json:"namespaces"`
	// PeriodsWithoutMetrics are the periods without metrics.
	PeriodsWithoutMetrics []TimeRange `json:"gaps,omitempty"`
	// Warnings lists the warnings from Prometheus that the result may be
	// incomplete.
	Warnings []string `json:"warnings,omitempty"`
}

// A TimeRange is a span of time.
type TimeRange struct {
	Start time.Time `json:"start"`
	End   time.Time `json:"end"`
}

func (r TimeRange) String() string {
	return r.Start.UTC().Format(time.RFC3339) + " to " + r.End.UTC().Format(time.RFC3339)
}

// The values of [ClientDestinationPair.MetricReporter], which are those of
// Istio's reporter label.
const (
	ReporterWaypoint    = "waypoint"
	ReporterDestination = "destination" // ztunnel or a sidecar
)

// A ClientDestinationPair is a pair of a client and a destination that the
// client called, according to Istio's Prometheus metrics.
type ClientDestinationPair struct {
	MetricReporter string `json:"reporter"`
	// Protocol is "http" or "tcp". ztunnel reports everything as "tcp".
	Protocol string `json:"protocol"`
	// ClientIdentity is the client's identity. If the client has none,
	// SourceWorkload may name the client as NAMESPACE/NAME.
	ClientIdentity string `json:"source"`
	SourceWorkload string `json:"sourceWorkload,omitempty"`
	// Waypoint is the NAMESPACE/NAME of the reporting waypoint, if it is known.
	Waypoint string `json:"waypoint,omitempty"`
	// Namespace is the destination's namespace. Service is its host name, or
	// empty for a call to a pod's own address. Workload is set for such a call,
	// and if the reporter is the destination. All are empty if a waypoint
	// responded by itself.
	Namespace string `json:"namespace"`
	Service   string `json:"service,omitempty"`
	Workload  string `json:"workload,omitempty"`
	// Port is zero unless the metrics have a destination_port label.
	Port uint16 `json:"port,omitempty"`
}

// A Summary summarizes the traffic from one client to one destination,
// according to Istio's Prometheus metrics.
type Summary struct {
	ClientDestinationPair
	// Denied is true if every request or connection was denied.
	Denied bool `json:"denied,omitempty"`
	// Called is true if the client is known to have called this destination.
	// Otherwise, a waypoint's route may have chosen it.
	Called bool `json:"called,omitempty"`
	// Count is the estimated number of requests or connections. It is at least 1.
	Count int `json:"count"`
	// FirstSeen is the end of the first query step in which Prometheus has data
	// for the edge.
	FirstSeen time.Time `json:"firstSeen"`
}

// ToLogEntry returns s as an access log entry.
func (s *Summary) ToLogEntry() *LogEntry {
	e := &LogEntry{
		Logged:               Identity,
		ServiceHost:          strings.ToLower(s.Service),
		WasDenied:            s.Denied,
		RequestCount:         s.Count,
		destinationNamespace: s.Namespace,
	}
	e.ClientIdentity = s.ClientIdentity
	e.IsTCPConnection = s.Protocol == "tcp"
	e.atWaypoint = s.MetricReporter == ReporterWaypoint
	e.atDestination = s.MetricReporter == ReporterDestination
	e.sourceWorkload = s.SourceWorkload
	e.waypoint = s.Waypoint
	e.mayBeRouted = !e.atDestination && !s.Called
	if s.Workload != "" {
		e.destinationWorkload = istio.Object{Kind: "Workload", Namespace: s.Namespace, Name: s.Workload}
	}
	e.protocolUnknown = e.atDestination && e.IsTCPConnection
	if s.Port != 0 {
		e.Logged |= Port
		e.Port = s.Port
		e.dialedPort = s.Port
	}
	return e
}

type jsonRecordHeader struct {
	FormatID   string `json:"format"`
	RecordType string `json:"kind"`
}

// WriteCalls writes the output of "waypoint authz observe" as JSON Lines: the
// observed time period and the calls between clients and destinations in it.
// Each line names the format, so files can be concatenated and filtered.
func WriteCalls(w io.Writer, window ObservationWindow, calls []Summary) error {
	out := json.NewEncoder(w)
	err := out.Encode(struct {
		jsonRecordHeader
		ObservationWindow
	}{jsonRecordHeader{ObservedCallsFormatID, "window"}, window})
	for i := 0; i < len(calls) && err == nil; i++ {
		err = out.Encode(struct {
			jsonRecordHeader
			Summary
		}{jsonRecordHeader{ObservedCallsFormatID, "call"}, calls[i]})
	}
	return err
}

func isOutputOfObserveCommand(v map[string]any) bool {
	format, _ := v["format"].(string)
	return strings.HasPrefix(format, "gowaypoint.calls/")
}

// parseLineFromObserveCommand processes v, one decoded JSON line from the
// output of "waypoint authz observe". If the line describes a call between
// services, it is converted to a LogEntry and passed to onEntry. The result is
// the number of valid lines read, 1 or 0.
func (r *LogReader) parseLineFromObserveCommand(v map[string]any, onEntry func(*LogEntry)) int {
	r.hasCalls = true
	if v["format"] != ObservedCallsFormatID {
		r.err = fmt.Errorf("%s: line %d: unsupported format %q; this version reads %s", r.currentFileName, r.lineNumber,
			v["format"], ObservedCallsFormatID)
		return 0
	}
	var line struct {
		jsonRecordHeader
		ObservationWindow
		Summary
	}
	text, err := json.Marshal(v)
	if err != nil || json.Unmarshal(text, &line) != nil {
		return 0
	}
	if line.RecordType == "window" {
		r.Stats.ObservedTimeRanges = append(r.Stats.ObservedTimeRanges, line.ObservationWindow)
		return 1
	}
	_, hasSource := v["source"]
	valid := line.RecordType == "call" && hasSource && (line.ClientIdentity == "" || isIdentity(line.ClientIdentity)) &&
		(line.MetricReporter == ReporterWaypoint || line.MetricReporter == ReporterDestination) &&
		(line.Protocol == "http" || line.Protocol == "tcp") && line.Count > 0 && line.Count <= MaxCallCount
	if !valid {
		return 0
	}
	return r.emitEntry(line.ToLogEntry(), onEntry)
}

// MaxCallCount is the largest valid [Summary.Count]. It keeps sums far from
// overflowing.
const MaxCallCount = 1<<31 - 1
