// turn changes a bbolt file with Go's bbolt, and prints its rows.
//
// Each line of standard input is one transaction: a JSON list of changes. A change without a value
// is a delete. Standard output gets the rows as they were before, and as they are afterwards.
package main

import (
	"encoding/json"
	"flag"
	"io"
	"log"
	"os"

	bolt "go.etcd.io/bbolt"
)

type row struct {
	Bucket string
	Key    []byte
	Value  *[]byte
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func printRows(tx *bolt.Tx) error {
	rows := []row{}
	must(tx.ForEach(func(name []byte, bucket *bolt.Bucket) error {
		return bucket.ForEach(func(key, _ []byte) error {
			// A search takes another path through the tree than a cursor.
			value := bucket.Get(key)
			rows = append(rows, row{string(name), key, &value})
			return nil
		})
	}))
	return json.NewEncoder(os.Stdout).Encode(rows)
}

func apply(tx *bolt.Tx, changes []row) error {
	for _, change := range changes {
		bucket, err := tx.CreateBucketIfNotExists([]byte(change.Bucket))
		must(err)
		if change.Value == nil {
			must(bucket.Delete(change.Key))
		} else {
			must(bucket.Put(change.Key, *change.Value))
		}
	}
	return nil
}

func main() {
	pageSize := flag.Int("page-size", 0, "of a new file")
	freelist := flag.Bool("freelist", false, "store the freelist")
	flag.Parse()
	options := bolt.Options{PageSize: *pageSize, NoFreelistSync: !*freelist, NoSync: true}
	db, err := bolt.Open(flag.Arg(0), 0o600, &options)
	must(err)
	must(db.View(printRows))
	for input := json.NewDecoder(os.Stdin); ; {
		var changes []row
		if err := input.Decode(&changes); err == io.EOF {
			break
		} else {
			must(err)
		}
		must(db.Update(func(tx *bolt.Tx) error { return apply(tx, changes) }))
	}
	must(db.View(printRows))
	must(db.Close())
}
