package consensus

import (
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"
)

// openTestBolt opens a file with small pages, so that a few keys give a tree of three levels.
func openTestBolt(t *testing.T, path string) *bbolt.DB {
	t.Helper()
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{NoFreelistSync: true, NoSync: true, PageSize: 512})
	if err != nil {
		t.Fatal(err)
	}
	return db
}

func indexKey(i int) []byte { return binary.BigEndian.AppendUint64(nil, uint64(i)) }

// bbolt verifies its tree when it opens a file. After an error it leaves a goroutine behind that can
// crash the process, so walkBolt must reject every such file first.
func TestWalkBoltRejectsDamagedTreeStructure(t *testing.T) {
	const keys, page = 64, 512
	path := filepath.Join(t.TempDir(), "x")
	db := openTestBolt(t, path)
	err := db.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucket([]byte("logs"))
		for i := 0; err == nil && i < keys; i++ {
			err = b.Put(indexKey(i), make([]byte, 100+600*(i%16/15))) // some values need an overflow page
		}
		return err
	})
	if err = errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
	file, err := os.ReadFile(path)
	if err != nil || walkBolt(file) != nil {
		t.Fatalf("a good file: %v", errors.Join(err, walkBolt(file)))
	}
	// Erase the two free pages, because walkBolt cannot tell an intact free page from one in use.
	// A reference to one is detected only if it leaves a gap in the log (see verify).
	clear(file[2*page : 4*page])
	for start := 4 * page; start < len(file); start += page {
		flags := binary.NativeEndian.Uint16(file[start+8:])
		size := map[uint16]int{flagLeaf: boltHeader, flagBranch: page / 2}[flags]
		for bit := range size * 8 {
			file[start+bit/8] ^= 1 << (bit % 8)
			if walkBolt(file) == nil {
				if err := os.WriteFile(path, file, 0o600); err != nil {
					t.Fatal(err)
				}
				if n := countKeys(t, path); n != keys {
					t.Errorf("page %d, bit %d: the file was accepted with %d of %d keys", start/page, bit, n, keys)
				}
			}
			file[start+bit/8] ^= 1 << (bit % 8)
		}
	}
}

func countKeys(t *testing.T, path string) (n int) {
	t.Helper()
	db := openTestBolt(t, path)
	err := db.View(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(_ []byte, b *bbolt.Bucket) error {
			return b.ForEach(func(_, _ []byte) error { n++; return nil })
		})
	})
	if err = errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
	return n
}

func TestWalkBoltAcceptsAppendsCompactionsAndTruncations(t *testing.T) {
	path := filepath.Join(t.TempDir(), "x")
	db := openTestBolt(t, path)
	defer db.Close()
	random := rand.New(rand.NewPCG(1, 1))
	first, next := 0, 0
	for step := range 500 {
		err := db.Update(func(tx *bbolt.Tx) error {
			b, err := tx.CreateBucketIfNotExists([]byte("logs"))
			action := random.IntN(4)
			for n := random.IntN(200); err == nil && n > 0; n-- {
				switch {
				case action < 2:
					err = b.Put(indexKey(next), make([]byte, random.IntN(700)))
					next++
				case first == next:
				case action == 2:
					err = b.Delete(indexKey(first))
					first++
				default:
					next--
					err = b.Delete(indexKey(next))
				}
			}
			return err
		})
		if err = errors.Join(err, checkBolt(path)); err != nil {
			t.Fatalf("step %d: %v", step, err)
		}
	}
}
