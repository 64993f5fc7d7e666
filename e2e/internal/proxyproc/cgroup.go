package proxyproc

import (
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// A Cgroup is a memory cgroup for one proxy. It measures memory as the
// kubelet does for a container.
type Cgroup struct {
	dir, copyDir                      string
	usageFile, limitFile, inactiveKey string
}

// NewCgroup creates a cgroup, which usually requires root. The caller must call
// [Cgroup.Remove].
//
// The kernel charges a page of a file to the cgroup that reads it first. The
// proxy therefore runs from a copy of its executable that is not in the page
// cache. copyDir holds the copies. It must be on a disk, and only one proxy may
// use it at a time.
func NewCgroup(copyDir string) (*Cgroup, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(copyDir, &stat); err != nil {
		return nil, err
	}
	if stat.Type == unix.TMPFS_MAGIC {
		return nil, fmt.Errorf("%s is in memory: set TMPDIR to a directory on a disk", copyDir)
	}
	own, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return nil, err
	}
	c := &Cgroup{copyDir: copyDir}
	var parent string
	if _, rest, ok := strings.Cut(string(own), ":memory:"); ok {
		path, _, _ := strings.Cut(rest, "\n")
		parent = filepath.Join("/sys/fs/cgroup/memory", path)
		c.usageFile = "memory.usage_in_bytes"
		c.limitFile = "memory.limit_in_bytes"
		c.inactiveKey = "total_inactive_file"
	} else {
		// In version 2, a cgroup that has processes cannot give controllers to
		// its children, so the new cgroup is a sibling.
		_, path, _ := strings.Cut(string(own), "0::")
		parent = filepath.Join("/sys/fs/cgroup", filepath.Dir(strings.TrimSpace(path)))
		c.usageFile = "memory.current"
		c.limitFile = "memory.max"
		c.inactiveKey = "inactive_file"
	}
	if c.dir, err = os.MkdirTemp(parent, "gowaypoint-bench-"); err != nil {
		return nil, err
	}
	if _, err := c.WorkingSet(); err != nil {
		return nil, errors.Join(err, c.Remove())
	}
	return c, nil
}

// Dir returns the directory of the cgroup's files.
func (c *Cgroup) Dir() string { return c.dir }

// SetLimit limits the cgroup's memory to the given number of bytes.
func (c *Cgroup) SetLimit(bytes int64) error {
	return os.WriteFile(filepath.Join(c.dir, c.limitFile), strconv.AppendInt(nil, bytes, 10), 0)
}

// Remove deletes the cgroup. Its process must have exited.
func (c *Cgroup) Remove() error { return os.Remove(c.dir) }

// WorkingSet returns the cgroup's usage minus its inactive file pages, in
// bytes. Kubernetes reports this as container_memory_working_set_bytes.
func (c *Cgroup) WorkingSet() (int64, error) {
	usageText, usageErr := os.ReadFile(filepath.Join(c.dir, c.usageFile))
	stat, statErr := os.ReadFile(filepath.Join(c.dir, "memory.stat"))
	if err := errors.Join(usageErr, statErr); err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(stat), "\n"+c.inactiveKey+" ")
	inactiveText, _, _ := strings.Cut(rest, "\n")
	usage, usageErr := strconv.ParseInt(strings.TrimSpace(string(usageText)), 10, 64)
	inactive, statErr := strconv.ParseInt(inactiveText, 10, 64)
	if err := errors.Join(usageErr, statErr); err != nil {
		return 0, fmt.Errorf("reading the working set of %s: %w", c.dir, err)
	}
	return max(usage-inactive, 0), nil
}

// PIDs returns the processes in the cgroup.
func (c *Cgroup) PIDs() ([]int, error) {
	text, err := os.ReadFile(filepath.Join(c.dir, "cgroup.procs"))
	if err != nil {
		return nil, err
	}
	var pids []int
	for field := range strings.FieldsSeq(string(text)) {
		pid, err := strconv.Atoi(field)
		if err != nil {
			return nil, err
		}
		pids = append(pids, pid)
	}
	return pids, nil
}

// uncachedCopy returns the path of a copy of an executable that is not in the page
// cache.
func (c *Cgroup) uncachedCopy(path string) (string, error) {
	binary := filepath.Join(c.copyDir, url.PathEscape(filepath.Dir(path))+"-"+filepath.Base(path))
	if _, err := os.Stat(binary); errors.Is(err, fs.ErrNotExist) {
		content, err := os.ReadFile(path)
		if err != nil {
			return "", err
		}
		// A child that is forked meanwhile would hold the file open for writing, and
		// the copy could not be executed.
		syscall.ForkLock.RLock()
		err = os.WriteFile(binary, content, 0o700)
		syscall.ForkLock.RUnlock()
		if err != nil {
			return "", err
		}
	}
	return binary, dropPageCache(binary)
}

// adopt changes cmd so that it joins the cgroup before it loads an uncached
// copy of its executable.
func (c *Cgroup) adopt(cmd *exec.Cmd) error {
	binary, err := c.uncachedCopy(cmd.Path)
	if err != nil {
		return err
	}
	cmd.Path = "/bin/sh"
	cmd.Args = slices.Concat(
		[]string{"sh", "-c", `echo $$ >"$0" && exec "$@"`, filepath.Join(c.dir, "cgroup.procs"), binary}, cmd.Args[1:])
	return nil
}

func dropPageCache(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	// The kernel drops only pages that have been written to the disk.
	return errors.Join(f.Sync(), unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED), f.Close())
}
