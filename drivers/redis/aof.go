package redis

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/drivers/internal/adoption"
)

// longestTail limits the search for a progress mark in one append-only file.
const longestTail = 256 << 20

// appendLog is the part of the append-only files that follows the last rewrite.
type appendLog struct {
	files []string // oldest first
	// end names the last file and its size, and so changes if anything is appended or cut off.
	end string
}

// readAppendLog lists the incremental files in the manifest. It returns the zero value if they are
// unreadable, or are being replaced after a full synchronization.
func readAppendLog(p resourceDir, r record, rewriting bool) (log appendLog) {
	dir, name := filepath.Join(p.Data(), filepath.Base(r.fileName("appenddirname", appendDir))), filepath.Base(r.fileName("appendfilename", appendFile))
	if _, err := os.Lstat(filepath.Join(dir, "temp-"+name+".incr")); err == nil && rewriting {
		return log
	}
	manifest, _, err := adoption.OpenRegular(filepath.Join(dir, name+".manifest"))
	if err != nil {
		return log
	}
	defer manifest.Close()
	for lines := bufio.NewScanner(manifest); lines.Scan(); {
		var seq int
		var kind string
		_, fields, _ := strings.Cut(lines.Text(), " seq ")
		if _, err := fmt.Sscanf(fields, "%d type %s", &seq, &kind); err != nil || kind != "i" {
			continue
		}
		path := filepath.Join(dir, fmt.Sprintf("%s.%d.incr.aof", name, seq))
		info, err := os.Lstat(path)
		if err != nil {
			return appendLog{}
		}
		log.files, log.end = append(log.files, path), fmt.Sprintf("%d:%d", seq, info.Size())
	}
	return log
}

// tail returns the size of the writes from the last occurrence of mark on, including the mark. It
// returns 0 if the mark is not found, as after a rewrite.
func (log appendLog) tail(mark string) (total uint64) {
	for _, path := range slices.Backward(log.files) {
		n, found, err := tailOfFile(path, []byte(mark))
		if total += n; err != nil {
			return 0
		} else if found {
			return total
		}
	}
	return 0
}

// tailOfFile counts the whole file if it lacks the mark.
func tailOfFile(path string, mark []byte) (n uint64, found bool, err error) {
	f, info, err := adoption.OpenRegular(path)
	if err != nil {
		return 0, false, err
	}
	defer f.Close()
	const chunk = 64 << 10
	from, buffer := info.Size(), make([]byte, chunk+len(mark))
	for from > 0 && !found {
		if from = max(from-chunk, 0); info.Size()-from > longestTail {
			return 0, false, errors.New("no recent progress mark")
		}
		read, err := f.ReadAt(buffer, from)
		if err != nil && err != io.EOF {
			return 0, false, err
		}
		if i := bytes.LastIndex(buffer[:read], mark); i >= 0 {
			from, found = from+int64(i), true
		}
	}
	n, err = sizeOfWrites(bufio.NewReaderSize(io.NewSectionReader(f, from, info.Size()-from), chunk))
	return n, found, err
}

// sizeOfWrites adds up the sizes of the commands in an append-only file. It omits what differs between
// the files of a primary and its replica: annotations, SELECT, MULTI and EXEC.
func sizeOfWrites(r *bufio.Reader) (total uint64, err error) {
	for {
		switch next, err := r.Peek(1); {
		case err == io.EOF:
			return total, nil
		case err != nil:
			return 0, err
		case next[0] == '#':
			if _, err := r.ReadSlice('\n'); err != nil {
				return 0, err
			}
			continue
		}
		name, size, err := skipCommand(r)
		if err != nil {
			return 0, err
		}
		if name != "SELECT" && name != "MULTI" && name != "EXEC" {
			total += uint64(size)
		}
	}
}

// skipCommand returns the upper-case name and the encoded size of the next command.
func skipCommand(r *bufio.Reader) (name string, size int, err error) {
	header := func(kind byte) (int, error) {
		line, err := r.ReadSlice('\n')
		if size += len(line); err != nil || line[0] != kind {
			return 0, errors.Join(errors.New("malformed command"), err)
		}
		n, err := strconv.ParseUint(string(bytes.TrimSpace(line[1:])), 10, 31)
		return int(n), err
	}
	arguments, err := header('*')
	for i := 0; i < arguments && err == nil; i++ {
		var n int
		if n, err = header('$'); err != nil {
			break
		}
		if i == 0 {
			word, _ := r.Peek(n) // Discard reports a short file
			name = strings.ToUpper(string(word))
		}
		n, err = r.Discard(n + len("\r\n"))
		size += n
	}
	return name, size, err
}
