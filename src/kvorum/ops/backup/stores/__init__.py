"""Where backups are kept: directories, SFTP and object stores, and the lock of each."""
