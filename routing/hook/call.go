package hook

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"strings"

	"github.com/forestall/forestall/internal/host/command"
	"github.com/forestall/forestall/routing/follow"
)

// maxAnswer is how much of an answer is read, in bytes; one that is longer
// acknowledges nothing.
const maxAnswer = 1 << 20

// program is a command that is given the verb as its last argument and the order on
// its standard input. What it prints is the answer; it says in its status whether it
// did what was asked.
type program []string

func (c program) call(ctx context.Context, verb string, order []byte) ([]byte, error) {
	out, errs := command.Output{Most: maxAnswer}, command.Output{Most: maxAnswer}
	cmd := command.New(ctx, append(c[:len(c):len(c)], verb))
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(order), &out, &errs
	err := cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return nil, fmt.Errorf("%s: %v: %s", verb, exit, line(errs.Bytes()))
	}
	if err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return nil, fmt.Errorf("%w: %w", follow.ErrUnreachable, err)
	}
	return out.Bytes(), nil
}

// line is the first of what somebody says, for people.
func line(said []byte) string {
	s, _, _ := strings.Cut(strings.TrimSpace(string(said)), "\n")
	return s[:min(len(s), 200)]
}

// web is a URL that takes the order by PUT and says by GET what is in force.
type web struct{ url, tokenFile string }

// host is what people are shown of an address: the rest may be a secret.
func host(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return "nobody"
	}
	return u.Host
}

// client follows no redirect: an order is for the one whom the file names.
var client = http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}

func (w web) call(ctx context.Context, verb string, order []byte) ([]byte, error) {
	method := http.MethodPut
	if verb == read {
		method, order = http.MethodGet, nil
	}
	req, err := http.NewRequestWithContext(ctx, method, w.url, bytes.NewReader(order))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	if w.tokenFile != "" {
		token, err := os.ReadFile(w.tokenFile)
		if err != nil {
			return nil, fmt.Errorf("token: %w", err)
		}
		req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	}
	resp, err := client.Do(req)
	if u, ok := errors.AsType[*url.Error](err); ok { // which tells the whole address
		err = u.Err
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", follow.ErrUnreachable, err)
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: %w", follow.ErrUnreachable, err)
	case resp.StatusCode/100 != 2:
		return nil, fmt.Errorf("%s: %s: %s", method, resp.Status, line(answer))
	}
	return answer, nil
}
