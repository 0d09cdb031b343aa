"""The parts of the benchmark `breadth`.

- `model` defines rows and scenes, and `scenes` lists them all. The files in `subjects` hold the rows.
- `stage` is the cluster of a scene, and `steps` and `functions.sh` are the steps that several subjects use.
- `runner` runs the rows, `meter` measures them, and `report` judges and prints the results.
"""
