package authzcmd

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// accessLogFlags holds the flags that describe the format of access logs.
type accessLogFlags struct {
	format string
	fields map[string]string
}

func (l *accessLogFlags) register(c *cobra.Command) {
	c.Flags().StringVar(&l.format, "format", "", "format string of a text log, as in MeshConfig's accessLogFormat (default: Istio's default format)")
	c.Flags().StringToStringVar(&l.fields, "field", nil,
		"key of a field in a JSON log, such as host=my_authority; fields are method, path, host, identity, address, destination, cluster and status")
}

// readLogs parses the access logs in files and calls handle for each entry. It
// returns an error if the logs contain no entries.
func (l *accessLogFlags) readLogs(
	c *cobra.Command, files []string, handle func(*traffic.LogEntry) error,
) (*traffic.ReadStats, error) {
	r, err := traffic.NewLogReader(traffic.LogReaderOptions{Format: l.format, JSONFieldKeys: l.fields})
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		if err := l.readLogFile(c, r, file, handle); err != nil {
			return nil, err
		}
	}
	if r.Stats.EntryCount == 0 {
		return nil, noLogEntriesError(&r.Stats)
	}
	return &r.Stats, nil
}

func (l *accessLogFlags) readLogFile(
	c *cobra.Command, r *traffic.LogReader, file string, handle func(*traffic.LogEntry) error,
) error {
	name, log := "standard input", c.InOrStdin()
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		name = file
		log = io.Reader(f)
	}
	var firstErr error
	err := r.Read(name, log, func(e *traffic.LogEntry) {
		if firstErr == nil {
			firstErr = handle(e)
		}
	})
	return errors.Join(firstErr, err)
}

func noLogEntriesError(s *traffic.ReadStats) error {
	if s.LineCount == 0 && len(s.ObservedTimeRanges) > 0 {
		return errors.New("no calls were observed")
	}
	if s.LineCount == 0 && len(s.TruncatedFiles) > 0 {
		return fmt.Errorf("%s is truncated before its first entry", s.TruncatedFiles[0])
	}
	if s.LineCount == 0 {
		return errors.New("the log is empty")
	}
	text := fmt.Sprintf("none of the %d lines could be parsed as an access log entry", s.LineCount)
	if s.LineCount == 1 {
		text = "the only line could not be parsed as an access log entry"
	}
	for _, x := range s.UnparsedExamples {
		text += fmt.Sprintf("\n  %s:%d: %s", x.File, x.Line, strconv.Quote(x.Text))
	}
	return errors.New(text + "\nFor a text log, pass MeshConfig's accessLogFormat with --format. " +
		"For a JSON log, map its keys with --field")
}

// checkLogsComplete returns an error if a part of the logs could not be read. Policies that
// are generated from the rest would deny the requests in that part.
func checkLogsComplete(s *traffic.ReadStats) error {
	if err := checkCallsComplete(s); err != nil {
		return err
	}
	if len(s.TruncatedFiles) > 0 {
		return fmt.Errorf("%s is truncated, so the policies could deny requests that were served; pass a complete copy",
			s.TruncatedFiles[0])
	}
	if s.UnparsedLines > 0 {
		return fmt.Errorf("%s could not be parsed, so the policies could deny requests that were served; "+
			"pass the log's format with --format or --field, or remove what is not a request",
			plural.Count(s.UnparsedLines, "line", "lines"))
	}
	return nil
}

// checkCallsComplete returns an error if the output of "waypoint authz observe"
// is damaged or partial. Unlike in an access log, each line is a whole caller.
func checkCallsComplete(s *traffic.ReadStats) error {
	if len(s.DamagedCallFiles) > 0 {
		return fmt.Errorf("%s is damaged or truncated, so callers may be missing; run observe again",
			s.DamagedCallFiles[0])
	}
	for _, window := range s.ObservedTimeRanges {
		if len(window.Warnings) > 0 {
			return fmt.Errorf("callers may be missing because Prometheus warned %q; run observe again", window.Warnings[0])
		}
	}
	return nil
}

// writeLogWarnings writes notes to w about how the access logs were
// interpreted, and warnings about the parts that could not be read.
func writeLogWarnings(w io.Writer, s *traffic.ReadStats) {
	if len(s.JSONFieldNames) > 0 {
		fmt.Fprintf(w, "note: in the log, %s\n", strings.Join(s.JSONFieldNames, ", "))
	}
	if s.ReroutedRequests > 0 {
		fmt.Fprintf(w, "note: %s routed to a different Service than the client called; as in Istio, the policies of the called Service apply\n",
			plural.Count(s.ReroutedRequests, "request was", "requests were"))
	}
	if s.InvalidRequests > 0 {
		fmt.Fprintf(w, "note: malformed requests skipped because they reached no policy: %d\n", s.InvalidRequests)
	}
	if s.ApplicationLogLineCount > 0 {
		fmt.Fprintf(w, "note: skipped %s no inbound request or connection\n",
			plural.Count(s.ApplicationLogLineCount, "line that describes", "lines that describe"))
	}
	if s.UnparsedLines > 0 {
		fmt.Fprintf(w, "warning: could not parse %d of %d lines, for example:\n", s.UnparsedLines, s.LineCount)
		for _, x := range s.UnparsedExamples {
			fmt.Fprintf(w, "  %s:%d: %s\n", x.File, x.Line, strconv.Quote(x.Text))
		}
	}
	for _, window := range s.ObservedTimeRanges {
		writeIncompleteMetricsWarnings(w, window)
	}
	for _, name := range s.TruncatedFiles {
		fmt.Fprintf(w, "warning: %s is truncated; only the entries up to the truncation were read\n", name)
	}
}

// quoteIfUnprintable returns s, a string from a log, quoted if it contains
// characters that a terminal would not display literally.
func quoteIfUnprintable(s string) string {
	if strings.ContainsFunc(s, func(c rune) bool { return !unicode.IsPrint(c) }) {
		return strconv.Quote(s)
	}
	return s
}
