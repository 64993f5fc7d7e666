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

	"github.com/gowaypoint/gowaypoint/authz/x/traffic"
)

// logs is the flags that say how to read access logs.
type logs struct {
	format string
	fields map[string]string
}

func (l *logs) flags(c *cobra.Command) {
	c.Flags().StringVar(&l.format, "format", "", "format string of a text log, as in MeshConfig's accessLogFormat "+
		"(default: Istio's default format)")
	c.Flags().StringToStringVar(&l.fields, "field", nil, "key of a field in a JSON log, such as host=my_authority; "+
		"fields are method, path, host, identity, address, destination, cluster and status")
}

// read reads all logs, and hands on their entries.
func (l *logs) read(c *cobra.Command, files []string, each func(*traffic.Entry) error) (*traffic.Stats, error) {
	r, err := traffic.NewReader(traffic.Options{Format: l.format, Fields: l.fields})
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		if err := l.file(c, r, file, each); err != nil {
			return nil, err
		}
	}
	if r.Stats.Entries == 0 {
		return nil, noEntries(&r.Stats)
	}
	return &r.Stats, nil
}

func (l *logs) file(c *cobra.Command, r *traffic.Reader, file string, each func(*traffic.Entry) error) error {
	name, log := "standard input", c.InOrStdin()
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }() // it was only read
		name, log = file, io.Reader(f)
	}
	var wrong error
	err := r.Read(name, log, func(e *traffic.Entry) {
		if wrong == nil {
			wrong = each(e)
		}
	})
	return errors.Join(wrong, err)
}

func noEntries(s *traffic.Stats) error {
	if s.Lines == 0 && len(s.Windows) > 0 {
		return errors.New("no calls were observed")
	}
	if s.Lines == 0 {
		return errors.New("the log is empty")
	}
	text := fmt.Sprintf("none of the %d lines could be parsed as an access log entry", s.Lines)
	for _, x := range s.Examples {
		text += fmt.Sprintf("\n  %s:%d: %s", x.File, x.Line, strconv.Quote(x.Text))
	}
	return errors.New(text + "\nFor a text log, pass MeshConfig's accessLogFormat with --format. For a JSON log, map " +
		"its keys with --field")
}

// told says on standard error what of the logs was not read, and how the rest was.
func told(w io.Writer, s *traffic.Stats) {
	if len(s.Names) > 0 {
		fmt.Fprintf(w, "note: in the log, %s\n", strings.Join(s.Names, ", "))
	}
	if s.Routed > 0 {
		fmt.Fprintf(w, "note: %d requests were routed to a different Service than the client called; as in Istio, "+
			"the policies of the called Service apply\n", s.Routed)
	}
	if s.Others > 0 {
		fmt.Fprintf(w, "note: skipped %d lines that describe no inbound request or connection\n", s.Others)
	}
	if s.Unread > 0 {
		fmt.Fprintf(w, "warning: could not parse %d of %d lines, for example:\n", s.Unread, s.Lines)
		for _, x := range s.Examples {
			fmt.Fprintf(w, "  %s:%d: %s\n", x.File, x.Line, strconv.Quote(x.Text))
		}
	}
	for _, window := range s.Windows {
		writeWindowWarnings(w, window)
	}
	for _, name := range s.Cut {
		fmt.Fprintf(w, "warning: %s is truncated; only the entries up to the truncation were read\n", name)
	}
}

// printable quotes text of a log that a terminal would not show as it is.
func printable(s string) string {
	if strings.ContainsFunc(s, func(c rune) bool { return !unicode.IsPrint(c) }) {
		return strconv.Quote(s)
	}
	return s
}
