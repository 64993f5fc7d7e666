package runner

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	corev1 "k8s.io/api/core/v1"

	"golang.org/x/sys/unix"
)

// A processSpec describes a process to start in a container.
type processSpec struct {
	rootDir    string
	argv       []string
	env        []string
	workingDir string
	uid, gid   uint32
	hostname   string
}

// A process is a running container process. Its output goes to the writers that
// were passed to processSpec.start.
type process struct {
	cmd  *exec.Cmd
	done chan struct{}
	// exitCode is valid once done is closed. As in a shell, it is 128+n if
	// signal n killed the process.
	exitCode int
}

// start starts the process in sandbox and copies its output to stdout and
// stderr.
func (s processSpec) start(sandbox *Sandbox, stdin io.Reader, stdout, stderr io.Writer) (*process, error) {
	path, err := s.lookPath()
	if err != nil {
		return nil, err
	}
	cmd := &exec.Cmd{
		Path:  path,
		Args:  s.argv,
		Env:   s.env,
		Dir:   s.workingDir,
		Stdin: stdin,
		SysProcAttr: &syscall.SysProcAttr{
			Chroot:     s.rootDir,
			Credential: &syscall.Credential{Uid: s.uid, Gid: s.gid},
			Setpgid:    true, // so that the whole group can be killed
		},
	}
	outPipe, outDone, err := s.outputPipe(stdout)
	if err != nil {
		return nil, err
	}
	errPipe, errDone, err := s.outputPipe(stderr)
	if err != nil {
		_ = outPipe.Close() // err is returned instead
		return nil, err
	}
	cmd.Stdout = outPipe
	cmd.Stderr = errPipe
	err = sandbox.Do(func() error { return withHostname(s.hostname, cmd.Start) })
	_ = outPipe.Close() // the child has copies of the descriptors
	_ = errPipe.Close()
	if err != nil {
		return nil, fmt.Errorf("starting %s: %w", strings.Join(s.argv, " "), err)
	}
	p := &process{cmd: cmd, done: make(chan struct{})}
	go func() {
		_ = cmd.Wait() // ProcessState has the same information
		if status, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() {
			p.exitCode = 128 + int(status.Signal())
		} else {
			p.exitCode = cmd.ProcessState.ExitCode()
		}
		p.kill() // leftover children would keep the pipes open
		<-outDone
		<-errDone
		close(p.done)
	}()
	return p, nil
}

// maxHostnameLength is the longest host name that Linux accepts. A kubelet
// truncates pod names to this length.
const maxHostnameLength = 63

// withHostname calls start while the current thread is in a new UTS namespace
// with the given host name. A process that start creates inherits that
// namespace.
func withHostname(hostname string, start func() error) error {
	home, err := os.Open("/proc/thread-self/ns/uts")
	if err != nil {
		return err
	}
	defer func() { _ = home.Close() }()
	if err := unix.Unshare(unix.CLONE_NEWUTS); err != nil {
		return fmt.Errorf("creating a UTS namespace: %w", err)
	}
	err = unix.Sethostname([]byte(hostname[:min(len(hostname), maxHostnameLength)]))
	if err == nil {
		err = start()
	}
	return errors.Join(err, unix.Setns(int(home.Fd()), unix.CLONE_NEWUTS))
}

// outputPipe returns the write end of a pipe whose data is copied to the given
// writer, and a channel that is closed when the copy has finished. The pipe is
// owned by the process's user, because programs such as Envoy reopen it as
// /dev/stdout, which requires permission.
func (s processSpec) outputPipe(to io.Writer) (*os.File, <-chan struct{}, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	if err := w.Chown(int(s.uid), int(s.gid)); err != nil {
		return nil, nil, errors.Join(err, r.Close(), w.Close())
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = io.Copy(to, r) // a failed writer must not block the process
		_, _ = io.Copy(io.Discard, r)
		_ = r.Close()
	}()
	return w, done, nil
}

// lookPath searches the PATH inside the root directory for the program.
func (s processSpec) lookPath() (string, error) {
	name := s.argv[0]
	if strings.Contains(name, "/") {
		return name, nil
	}
	for _, kv := range s.env {
		list, ok := strings.CutPrefix(kv, "PATH=")
		if !ok {
			continue
		}
		for _, dir := range filepath.SplitList(list) {
			path := filepath.Join(dir, name)
			if info, err := os.Stat(filepath.Join(s.rootDir, path)); err == nil && info.Mode()&0o111 != 0 {
				return path, nil
			}
		}
	}
	return "", fmt.Errorf("%s: executable file not found in $PATH", name)
}

// signal sends s to the main process only, as a container runtime does.
func (p *process) signal(s syscall.Signal) {
	_ = p.cmd.Process.Signal(s) // the process may have exited
}

// kill sends SIGKILL to the process and its children.
func (p *process) kill() {
	_ = syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL) // the process may have exited
}

// containerUser returns the user and group that container c runs as. The
// default is root.
func containerUser(pod *corev1.Pod, c *corev1.Container) (uid, gid uint32) {
	if s := pod.Spec.SecurityContext; s != nil {
		if s.RunAsUser != nil {
			uid = uint32(*s.RunAsUser)
		}
		if s.RunAsGroup != nil {
			gid = uint32(*s.RunAsGroup)
		}
	}
	if s := c.SecurityContext; s != nil {
		if s.RunAsUser != nil {
			uid = uint32(*s.RunAsUser)
		}
		if s.RunAsGroup != nil {
			gid = uint32(*s.RunAsGroup)
		}
	}
	return uid, gid
}
